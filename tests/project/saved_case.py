"""A project in the current folder with one model `m`, and its answers: offline, and as a replica gives them."""

from __future__ import annotations

import json
import shutil
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any

import numpy as np

import coe
from coe.io.data.records import RecordReader
from coe.members.base import make_runner
from coe.members.code import fingerprint
from coe.members.predict import answered
from coe.project.code_packages import travelling
from coe.project.folder import ProjectFolder
from coe.serving.http.predict_api import parsed_items


def project(model: str, data: str = "rest.csv", others: str = "") -> Any:
    Path("coe.yaml").write_text(f"models:\n  m: {model}\n  {others}\ndata: {data}\nmachines: [aws/c7i.large]\n")
    return coe.open(".")


def offline(opened: Any) -> list[str]:
    table = opened.predictions()
    return [table.classes[answer] for answer in table.answers[:, 0]]


def served(opened: Any, inputs: list[Any]) -> list[str]:
    """The answers to one request for each input, from the files that are deployed, checked against their fingerprint."""
    pool, member = opened.pool, opened.pool.member("m")
    member = member.model_copy(update={"sha256": fingerprint(member, Path())})
    records = RecordReader(pool.columns, pool.ignored_columns) if pool.columns else None
    node, found = Path(tempfile.mkdtemp(dir="..")).resolve(), []
    for file in travelling(ProjectFolder(), [member]).needed:
        (node / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, node / file)
    with closing(make_runner(member, pool, node)) as runner:
        runner.load()
        for one in inputs:
            body = json.dumps({"items": [{"input": one}]}).encode()
            items = parsed_items(body, pool.input_shape, iter("a"), is_text=pool.is_text, records=records)
            reply = runner.ask(np.stack(list(items.values())))
            found.append(pool.classes[answered(reply.probs, reply.answers)[0]])
    return found


def assert_answers(opened: Any, own: Any, inputs: list[Any]) -> None:
    """Assert that the model answers as its library does, whose answers must not all be alike."""
    expected = list(map(str, np.asarray(own).reshape(-1).tolist()))
    assert len(set(expected)) > 1
    assert offline(opened) == expected
    assert served(opened, inputs[:12]) == expected[:12]
