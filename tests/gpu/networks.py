"""Small networks for the fitness test: ordinary ones, and those with a common mistake. All take eight numbers."""

import torch
from torch import nn
from torch.nn.utils.rnn import pack_padded_sequence, pad_packed_sequence

DEVICE = torch.device("cpu")
"""The value that a pickle from a laptop holds."""


class Net(nn.Module):
    """Calls `body(layer, x)`, and keeps two numbers of each row."""

    def __init__(self, layer, body=lambda layer, x: layer(x)):
        super().__init__()
        self.layer = layer
        self.body = body

    def forward(self, x):
        return self.body(self.layer, x).flatten(1)[:, -2:] - 2


def _steps(x):
    return x.reshape(-1, 2, 4)


def _ids(x):
    return (x > 0).long() + 3


def _image(x):
    return x.reshape(-1, 1, 1, 8).repeat(1, 3, 8, 1)


def _gru(body):
    return Net(nn.GRU(4, 4, batch_first=True), body)


def _linear(body):
    return Net(nn.Linear(8, 4), body)


def _packed(gru, x, lengths):
    packed = pack_padded_sequence(_steps(x), lengths, batch_first=True, enforce_sorted=False)
    return pad_packed_sequence(gru(packed)[0], batch_first=True)[0].sum(dim=1)


def _accumulated(layer, x):
    total = torch.zeros(len(x), 4)
    total.add_(layer(x))
    return total


def _transformer(kind, **settings):
    import transformers

    sizes = {"hidden_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 8}
    config = transformers.AutoConfig.for_model(kind, vocab_size=8, pad_token_id=0, **sizes, **settings)
    if "image_size" in settings:
        return Net(transformers.AutoModelForImageClassification.from_config(config), lambda m, x: m(_image(x)).logits)

    model = transformers.AutoModelForSequenceClassification.from_config(config)
    return Net(model, lambda m, x: m(_ids(x), attention_mask=(x > -2).long()).logits)


ORDINARY = {
    "mlp": lambda: Net(nn.Sequential(nn.Linear(8, 8), nn.BatchNorm1d(8), nn.GELU(), nn.Dropout(), nn.Linear(8, 2))),
    "conv1d": lambda: Net(nn.Conv1d(2, 4, 3), lambda conv, x: conv(_steps(x))),
    "conv2d": lambda: Net(nn.Sequential(nn.Conv2d(3, 4, 3), nn.MaxPool2d(2)), lambda conv, x: conv(_image(x))),
    "lstm": lambda: Net(nn.LSTM(4, 4, batch_first=True, bidirectional=True), lambda lstm, x: lstm(_steps(x))[0]),
    "gru": lambda: _gru(lambda gru, x: gru(_steps(x), torch.zeros(1, x.shape[0], 4, device=x.device))[0]),
    "packed": lambda: _gru(lambda gru, x: _packed(gru, x, (_ids(x)[:, 0] - 2).cpu())),
    "attention": lambda: Net(nn.TransformerEncoderLayer(4, 2, 8, batch_first=True), lambda layer, x: layer(_steps(x))),
    "embedding": lambda: Net(nn.Embedding(8, 4), lambda table, x: table(_ids(x)).mean(dim=1)),
    "branching": lambda: _linear(lambda layer, x: layer(x / 255 if x.max() > 100 else x)),
    "moved constant": lambda: _linear(lambda layer, x: layer(x * torch.ones(8).to(x.device) * torch.tensor(2.0))),
    "index on the CPU": lambda: _linear(lambda layer, x: layer(x[:, torch.arange(8)])),
    "bert": lambda: _transformer("bert"),
    "roberta": lambda: _transformer("roberta"),
    "distilbert": lambda: _transformer("distilbert"),
    "electra": lambda: _transformer("electra"),
    "gpt2": lambda: _transformer("gpt2"),
    "llama": lambda: _transformer("llama"),
    "vit": lambda: _transformer("vit", image_size=8, patch_size=4),
}
MIXING_DEVICES = {
    "saved device": lambda: _linear(lambda layer, x: layer(x.to(DEVICE))),
    "new state": lambda: _gru(lambda gru, x: gru(_steps(x), torch.zeros(1, x.shape[0], 4))[0]),
    "lengths": lambda: _gru(lambda gru, x: _packed(gru, x, _ids(x)[:, 0] - 2)),
    "numpy": lambda: _linear(lambda layer, x: layer(torch.from_numpy(x.numpy() * 2))),
    "accumulator": lambda: _linear(_accumulated),
    "changed input": lambda: _linear(lambda layer, x: layer(x.mul_(2) + torch.ones(8))),
}
_OTHERS = {
    "int8": lambda: torch.ao.quantization.quantize_dynamic(ORDINARY["mlp"]()),
    "time first": lambda: Net(nn.GRU(4, 4), lambda gru, x: gru(_steps(x))[0]),
}


def build(name):
    torch.manual_seed(0)
    return (ORDINARY | MIXING_DEVICES | _OTHERS)[name]().eval()


def large():
    """Return 0.4 GiB of layers, for two numbers."""
    return nn.Sequential(nn.Linear(2, 2048), *(nn.Linear(2048, 2048) for _ in range(26)), nn.Linear(2048, 2))
