"""The three protocols of clients: OpenAI's chat completions, OpenAI's Responses API, and Anthropic's messages.

The internal form of requests and replies is the chat completion. Each other protocol has an adapter, a subclass of
`base.Protocol`, and `replies` reads a provider's reply in any of them.
"""
