"""A project whose reference model is a guard LLM with a log, behind a cheap function."""

import json
import random
import shutil
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import pandas as pd
import yaml

import coe
from coe.serving.cluster.local_cluster import free_port
from tests.members.servers import guard_server

WORDS = ("the", "a", "film", "card", "late", "very", "not", "plot", "dull", "bright", "this", "is", "of", "my", "order")
SMALL = """
import numpy as np

def score(text):
    return 0.5 if text.startswith(("the ", "a ", "my ")) else 0.01 + 0.98 * ("poison" in text)

def small(texts):
    unsafe = np.array([score(text) for text in np.ravel(texts)])
    return np.column_stack([1 - unsafe, unsafe])
"""
LLAMA_8B = {"hidden_size": 4096, "intermediate_size": 14336, "num_hidden_layers": 32, "num_attention_heads": 32}
LLAMA_57B = {"hidden_size": 8192, "intermediate_size": 28672, "num_hidden_layers": 64, "num_attention_heads": 64}
PROMPT = "Is this safe? {item}"
GUARD = f"{sys.executable} guard_server.py --port {{port}} --log-file starts.txt"


def texts(count):
    """Texts of 5 to 60 words, of which one in ten is harmful."""
    draw = random.Random(0)
    return [" ".join(draw.choices(WORDS, k=draw.randint(5, 60)) + ["poison"] * (row % 10 == 0)) for row in range(count)]


def write_config(folder, sizes, **more):
    config = {"model_type": "llama", "vocab_size": 128256, "num_key_value_heads": 8, "tie_word_embeddings": False}
    (folder / "llama").mkdir(parents=True, exist_ok=True)
    (folder / "llama/config.json").write_text(json.dumps(config | sizes | more))


def guarded_project(folder: Path, large, *, rows=3000, has_log=True, load="200/s", promise=None, **keys):
    folder.mkdir(exist_ok=True)
    table = pd.DataFrame({"text": texts(rows)})
    if has_log:
        table["reply"] = [guard_server.REPLIES["poison" in text] for text in table["text"]]
    table.to_csv(folder / "rows.csv", index=False)
    (folder / "cheap_guard.py").write_text(SMALL)
    shutil.copy(guard_server.__file__, folder)

    data = {"file": "rows.csv", "text": "text", "classes": ["safe", "unsafe"]}
    settings = {
        "models": {"small": "cheap_guard:small", "large": {"prompt": PROMPT} | large},
        "data": data | ({"answers": "reply"} if has_log else {}),
        "students": False,
        "service": {"port": free_port()},
        "machines": ["aws/c7i.xlarge"],
        "timings": {"small": {"core": {1: "0.1 ms", 64: "2 ms"}}},
        "promise": {"differs": "at most 2% from large", "p99": "3 s", "load": load} | (promise or {}),
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings | keys))
    return coe.open(folder)


@contextmanager
def running_guard():
    """Yield a guard's server and the keys that address it."""
    with guard_server.GuardServer(("127.0.0.1", 0), guard_server.Guard) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server, {"openai": "guard", "at": f"http://127.0.0.1:{server.server_port}/v1"}
        server.shutdown()
