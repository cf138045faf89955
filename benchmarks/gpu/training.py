"""Fine-tunes the ensemble's models on Banking77: three voters of two MiniLM layers each, and BERT-base."""

from __future__ import annotations

import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from benchmarks.gpu.networks import label_settings, load_tokenizer, read_questions

MINILM = "sentence-transformers/all-MiniLM-L6-v2"
LARGE = "large"
VOTER_LAYERS = {"a": (0, 1), "b": (0, 3), "c": (1, 5)}
"""Each voter starts from other layers, so that their errors differ."""
BATCH_SIZE = 128
MAX_TRAINING_TOKENS = 64


@dataclass(frozen=True)
class Recipe:
    """The training settings of one model. `base` is a name on the Hugging Face Hub, or a folder."""

    base: str
    steps: int
    learning_rate: float
    layers: tuple[int, ...] | None = None


def train_ensemble(project: Path, banking77: Path, small: str, large: str, steps: int, device: str) -> None:
    """Train the models that have no folder in the project yet, all at once. Voters get twice the steps."""
    recipes = {name: Recipe(small, 2 * steps, 6e-4, layers) for name, layers in VOTER_LAYERS.items()}
    recipes[LARGE] = Recipe(large, steps, 1.5e-4)

    with ProcessPoolExecutor(len(recipes), multiprocessing.get_context("spawn")) as pool:
        jobs = [
            pool.submit(train, recipe, project / name, banking77, seed, device)
            for seed, (name, recipe) in enumerate(recipes.items())
            if not (project / name).exists()
        ]
        for job in jobs:
            job.result()


def train(recipe: Recipe, folder: Path, banking77: Path, seed: int, device: str) -> None:
    """Fine-tune one classifier on the training rows, and save it in float32."""
    import torch
    import transformers

    transformers.set_seed(seed)
    transformers.logging.set_verbosity_error()
    transformers.utils.logging.disable_progress_bar()
    torch.set_num_threads(1)

    rows = read_questions(banking77, "train")
    classes = sorted({row["category"] for row in rows})
    labels = torch.tensor([classes.index(row["category"]) for row in rows], device=device)

    tokenizer = load_tokenizer(recipe.base)
    texts = [row["text"] for row in rows]
    tokens = tokenizer(texts, padding=True, truncation=True, max_length=MAX_TRAINING_TOKENS, return_tensors="pt")
    tokens = tokens.to(device)

    model = transformers.AutoModelForSequenceClassification.from_pretrained(
        recipe.base, dtype=torch.float32, **label_settings(classes)
    )
    if recipe.layers is not None:
        encoder = model.bert.encoder
        encoder.layer = torch.nn.ModuleList(encoder.layer[number] for number in recipe.layers)
        model.config.num_hidden_layers = len(recipe.layers)
    model.to(device).train()

    is_gpu = device == "cuda"
    optimizer = torch.optim.AdamW(model.parameters(), recipe.learning_rate, fused=is_gpu)
    schedule = transformers.get_linear_schedule_with_warmup(optimizer, recipe.steps // 10, recipe.steps)
    has_bfloat16 = is_gpu and torch.cuda.is_bf16_supported(including_emulation=False)

    for _ in range(recipe.steps):
        picked = torch.randint(len(rows), (BATCH_SIZE,), device=device)
        with torch.autocast(device, torch.bfloat16, enabled=has_bfloat16):
            loss = model(**{name: values[picked] for name, values in tokens.items()}, labels=labels[picked]).loss

        loss.backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), max_norm=1)
        optimizer.step()
        schedule.step()
        optimizer.zero_grad()

    model.save_pretrained(folder)

    # The used tokenizer would save the padding and the truncation of the training.
    load_tokenizer(recipe.base).save_pretrained(folder)
