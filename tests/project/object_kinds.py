"""A user's script that creates one project for each kind of PyTorch object.

`python object_kinds.py [KIND ...]` writes the projects to `projects/`. For each, `KIND.pt` holds the inputs, and the
original's probabilities. It is run as a script, so that its classes cannot be imported afterwards.
"""

from __future__ import annotations

import sys
import warnings
from dataclasses import dataclass, field
from typing import NamedTuple

import lightning
import peft
import torch
import torchmetrics
import transformers
from torch import nn
from torch.jit._script import script
from torch.nn.utils import parametrizations, prune
from torch.utils.data import DataLoader, TensorDataset

import coe

ROWS = 120
BATCH = torch.export.Dim("batch")

torch.manual_seed(0)
X = torch.randn(ROWS, 4)
TRAINING_ROWS = TensorDataset(torch.randn(64, 4), torch.randint(3, (64,)))
TOKENS = {"input_ids": torch.randint(1, 50, (ROWS, 6)), "attention_mask": torch.ones(ROWS, 6, dtype=torch.int64)}
TOKENS["attention_mask"][::2, 3:] = 0
PAIR = (X, torch.randint(7, (ROWS,)))


def network():
    return nn.Sequential(nn.Linear(4, 16), nn.BatchNorm1d(16), nn.Dropout(), nn.Tanh(), nn.Linear(16, 3))


@dataclass(frozen=True)
class Config:
    scale: float = 2.0
    widths: list[int] = field(default_factory=lambda: [4, 3])


class Output(NamedTuple):
    logits: torch.Tensor
    hidden: torch.Tensor | None = None


class Custom(nn.Module):
    def __init__(self, config: Config):
        super().__init__()
        self.config = config
        self.layer = nn.Linear(*config.widths)

    @torch.no_grad()
    def forward(self, x):
        return Output(self.config.scale * Config().scale * self.layer(x))


class Tabular(nn.Module):
    def __init__(self):
        super().__init__()
        self.cities = nn.Embedding(7, 3)
        self.layer = nn.Linear(4, 3)

    def forward(self, numbers, city):
        return self.layer(numbers) + self.cities(city)


class Lit(lightning.LightningModule):
    def __init__(self, rate=0.01):  # noqa: ARG002  # `save_hyperparameters` reads it
        super().__init__()
        self.save_hyperparameters()
        self.network = network()
        self.auroc = torchmetrics.AUROC("multiclass", num_classes=3)
        self.example_input_array = X

    def forward(self, x):
        return self.predict_step(x)

    def predict_step(self, batch):
        return self.network(batch.to(self.device))

    def training_step(self, batch):
        logits = self(batch[0])
        self.auroc.update(logits.detach(), batch[1])
        return nn.functional.cross_entropy(logits, batch[1])

    def train_dataloader(self):
        return DataLoader(TRAINING_ROWS, batch_size=32)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), self.hparams.rate)


class HiddenStates(nn.Module):
    def __init__(self):
        super().__init__()
        self.encoder = bert().bert

    def forward(self, batch):
        return self.encoder(**batch, output_hidden_states=True).hidden_states[-1][:, 0, :3]


class Squeezed(nn.Linear):
    def forward(self, x):
        return super().forward(x).squeeze()


class SqueezedSoftmax(Squeezed):
    def forward(self, x):
        return super().forward(x).softmax(dim=1)


def fitted(model):
    options = {"logger": False, "enable_checkpointing": False, "enable_progress_bar": False}
    with torch.compiler.set_stance("force_eager"):
        lightning.Trainer(max_epochs=1, accelerator="cpu", enable_model_summary=False, **options).fit(model)
    return model


def exported():
    return torch.export.export(network().eval(), (X[:2],), dynamic_shapes=({0: BATCH},))


def exported_pair():
    shapes = {"numbers": {0: BATCH}, "city": {0: BATCH}}
    return torch.export.export(Tabular().eval(), (X[:2],), {"city": PAIR[1][:2]}, dynamic_shapes=shapes)


def with_hooks():
    model = network()
    nn.utils.weight_norm(model[0])
    prune.l1_unstructured(model[4], "weight", 0.3)
    model(X).sum().backward()
    return model


def parametrized():
    model = network()
    parametrizations.weight_norm(model[0])
    parametrizations.spectral_norm(model[4])
    return model


def compiled():
    model = nn.Sequential(torch.compile(network(), backend="eager"), nn.Dropout())
    model[1].forward = torch.compile(model[1].forward, backend="eager")
    return torch.compile(model, backend="eager")


def bert():
    config = transformers.BertConfig(
        vocab_size=50, hidden_size=8, num_hidden_layers=1, num_attention_heads=2, intermediate_size=8, num_labels=3
    )
    config.initializer_range = 0.5
    return transformers.BertForSequenceClassification(config)


def lora_on_bert():
    return peft.get_peft_model(bert(), peft.LoraConfig(task_type="SEQ_CLS", init_lora_weights=False))


def prompt_tuning():
    return peft.get_peft_model(bert(), peft.PromptTuningConfig(task_type="SEQ_CLS", num_virtual_tokens=2))


def lora():
    return peft.get_peft_model(network(), peft.LoraConfig(target_modules=["0"], init_lora_weights=False))


KINDS = {
    "own-class": (lambda: Custom(Config()), X),
    "lightning": (lambda: fitted(Lit()), X),
    "lightning-compiled": (lambda: fitted(torch.compile(Lit(), backend="eager")), X),
    "exported-program": (exported, X),
    "exported-module": (lambda: exported().module(), X),
    "exported-two-inputs": (lambda: exported_pair().module(), {"numbers": PAIR[0], "city": PAIR[1]}),
    "weight-norm-and-prune": (with_hooks, X),
    "parametrized": (parametrized, X),
    "compiled": (compiled, X),
    "torchscript": (lambda: script(Tabular()), PAIR),
    "lora": (lora, X),
    "lora-on-bert": (lora_on_bert, TOKENS),
    "prompt-tuning": (prompt_tuning, TOKENS),
    "whole-dict": (HiddenStates, TOKENS),
    "softmax": (lambda: nn.Sequential(network(), nn.Softmax(dim=1)), X),
    "squeeze": (lambda: Squeezed(4, 3), X),
    "squeeze-and-softmax": (lambda: SqueezedSoftmax(4, 3), X),
}


def probabilities(kind, model, inputs):
    """Run the original, without any code of coe."""
    if kind.startswith("exported"):
        model = model.module() if kind == "exported-program" else model
        output = model(inputs["numbers"], city=inputs["city"]) if isinstance(inputs, dict) else model(inputs)
    else:
        with torch.compiler.set_stance("force_eager"):
            model.eval()
            if inputs is TOKENS and kind != "whole-dict":
                output = model(**inputs)
            else:
                output = model(*inputs) if inputs is PAIR else model(inputs)
        model.train()

    output = getattr(output, "logits", output).detach()
    return output if kind.endswith("softmax") else output.softmax(dim=1)


def create(kind):
    build, inputs = KINDS[kind]
    with warnings.catch_warnings(action="ignore"):
        model = build()
        expected = probabilities(kind, model, inputs)

    labels = torch.cat([torch.arange(3), expected.argmax(dim=1)[3:]])
    with warnings.catch_warnings(action="error", category=UserWarning):
        coe.Project.create(
            f"projects/{kind}",
            models={"large": model},
            data=(inputs, labels),
            machines=["aws/c7i.large"],
            promise={"p99": "2 s", "load": "1/s"},
            timings={"large": {"core": {1: "1 ms"}}},
        )

    assert kind.startswith("exported") or model.training
    assert torch.equal(probabilities(kind, model, inputs), expected), "the user's object has changed"
    torch.save((inputs, expected), f"projects/{kind}.pt")


if __name__ == "__main__":
    for name in sys.argv[1:] or KINDS:
        create(name)
