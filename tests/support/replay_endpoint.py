"""Language models behind OpenAI's protocol that give the answers of a table, with the tokens recorded there.

An item is found by its id in the last message: ``[item ID]``. Abstentions are replies without a letter, missing votes are errors.
"""

from __future__ import annotations

import json
import re
from typing import Any

from coe.types import ABSTAINED, MISSING_VOTE
from coe.types.tables import PredictionTable
from tests.gateway.provider_case import body_of, error, respond

ITEM = re.compile(r"\[item ([^\]\s]+)\]")


class ReplayEndpoint:
    """The ASGI application, for `provider_case.running`."""

    def __init__(self, table: PredictionTable) -> None:
        self._table = table
        self._row = {str(item): row for row, item in enumerate(table.items)}

    async def __call__(self, _scope: Any, receive: Any, send: Any) -> None:
        """Answer a chat completion."""
        asked = json.loads(await body_of(receive))
        model = asked["model"]
        if model not in self._table.members:
            await respond(send, 404, error(f"The model `{model}` does not exist", "model_not_found"))
            return
        row, column = self._row[ITEM.findall(asked["messages"][-1]["content"])[-1]], self._table.members.index(model)
        answer = int(self._table.answers[row, column])
        if answer == MISSING_VOTE:
            await respond(send, 503, error(f"{model} was never asked about this", "no_recording"))
            return
        assert self._table.tokens is not None
        prompt, completion = self._table.tokens[row, column].tolist()
        text = "I cannot tell." if answer == ABSTAINED else f"The answer is ({self._table.classes[answer]})."
        choice = {"index": 0, "message": {"role": "assistant", "content": text}, "finish_reason": "stop"}
        usage = {"prompt_tokens": prompt, "completion_tokens": completion, "total_tokens": prompt + completion}
        await respond(send, 200, {"id": "replayed", "model": model, "choices": [choice], "usage": usage})
