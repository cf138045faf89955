models:                                         # any OpenAI-compatible server; these two need no GPU
  small: {serve: "transformers serve HuggingFaceTB/SmolLM2-135M-Instruct --dtype float32 --host {host} --port {port}", gpus: 0}
  large: {serve: "transformers serve HuggingFaceTB/SmolLM2-360M-Instruct --dtype float32 --host {host} --port {port}", gpus: 0}
machines: here
routes:
  chat: {ask: [small], else: large, worse: at most 10%}
