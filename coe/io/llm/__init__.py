"""The protocols of language models: OpenAI's requests, replies and streams, and providers' deviations from them."""
