"""The examples. The installed package has only the files of `coe init --llm`."""
