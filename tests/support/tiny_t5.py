"""An encoder with the architecture of Sentence-T5, small enough to build in milliseconds."""

import torch
import transformers


def tiny_t5(vocabulary):
    """Return a random encoder whose weights fit float16, like the published ones."""
    torch.manual_seed(0)
    config = transformers.T5Config(vocab_size=vocabulary, d_model=32, d_kv=8, d_ff=64, num_layers=2, num_heads=4)
    model = transformers.T5EncoderModel(config)

    # The initial biases are too small for a wrong distance to show.
    torch.nn.init.normal_(model.encoder.block[0].layer[0].SelfAttention.relative_attention_bias.weight)
    return model.half().float().eval()
