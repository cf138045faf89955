"""The log-likelihood that a language model gives to each label after a prompt, without sampling.

The prompt runs once. That is all if every label is one token. Longer labels take one more short pass for each distinct
beginning, which reuses the prompt's key-value cache or the encoder's output.
"""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable, Sequence
from typing import Any

import torch

Tokens = tuple[int, ...]
_Continue = Callable[[Tokens], Any]
"""A function from the first tokens of a reply to its logits, of shape (prompts, 1 + those tokens, vocabulary)."""


def label_likelihoods(model: Any, inputs: dict[str, Any], labels: Sequence[Tokens]) -> Any:
    """Return a tensor of shape (prompts, labels). A decoder's prompts must be padded on the left."""
    if model.config.is_encoder_decoder:
        continue_with = _after_encoder(model, inputs)
    else:
        continue_with = _after_prefill(model, inputs, needs_cache=max(map(len, labels)) > 1)

    likelihoods = {}
    for beginning in dict.fromkeys(label[:-1] for label in labels):
        log_probs = continue_with(beginning).float().log_softmax(dim=-1)
        for label in (label for label in labels if label[:-1] == beginning):
            likelihoods[label] = sum(log_probs[:, position, token] for position, token in enumerate(label))
    return torch.stack([likelihoods[label] for label in labels], dim=1)


def unbatched_likelihood(model: Any, prompt: Sequence[int], label: Tokens) -> float:
    """Return the same for one prompt and label from the library's own loss, without padding or a cache."""
    ignored = -100
    if model.config.is_encoder_decoder:
        rows = {"input_ids": [*prompt], "labels": [*label]}
    else:
        rows = {"input_ids": [*prompt, *label], "labels": [*[ignored] * len(prompt), *label]}

    loss = model(**{name: torch.tensor([row], device=model.device) for name, row in rows.items()}).loss
    return -float(loss) * len(label)


def _after_encoder(model: Any, inputs: dict[str, Any]) -> _Continue:
    encoded = model.get_encoder()(**inputs)

    def continue_with(tokens: Tokens) -> Any:
        reply = _repeat((model.config.decoder_start_token_id, *tokens), inputs["input_ids"])
        return model(encoder_outputs=encoded, attention_mask=inputs["attention_mask"], decoder_input_ids=reply).logits

    return continue_with


def _after_prefill(model: Any, inputs: dict[str, Any], *, needs_cache: bool) -> _Continue:
    prompt_mask = inputs["attention_mask"]
    prefill = _run_decoder(model, inputs["input_ids"], prompt_mask, last=1, use_cache=needs_cache)
    first_logits = prefill.logits[:, -1:]

    def continue_with(tokens: Tokens) -> Any:
        if not tokens:
            return first_logits

        reply = _repeat(tokens, prompt_mask)
        mask = torch.cat([prompt_mask, torch.ones_like(reply)], dim=1)
        name = "cache" if "cache" in prefill else "past_key_values"  # its name in older versions of transformers
        cache = copy.deepcopy(prefill[name])  # the pass extends it
        output = _run_decoder(model, reply, mask, last=len(tokens), use_cache=True, **{name: cache})
        return torch.cat([first_logits, output.logits], dim=1)

    return continue_with


def _run_decoder(model: Any, input_ids: Any, mask: Any, *, last: int, **options: Any) -> Any:
    """Call a decoder as `generate` does: positions skip the padding, and only the `last` tokens get logits."""
    positions = (mask.cumsum(dim=1) - 1).clamp(min=0)[:, -input_ids.shape[1] :]
    optional = {"position_ids": positions, "logits_to_keep": last}

    accepted = inspect.signature(model.forward).parameters
    options |= {name: value for name, value in optional.items() if name in accepted}
    return model(input_ids=input_ids, attention_mask=mask, **options)


def _repeat(tokens: Tokens, like: Any) -> Any:
    return torch.tensor([tokens] * len(like), dtype=torch.long, device=like.device)
