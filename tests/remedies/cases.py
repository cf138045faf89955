"""One small broken project for each remedy that `coe` proposes."""

from __future__ import annotations

from dataclasses import dataclass, field

import numpy as np

from tests.remedies.projects import (
    AMOUNTS,
    CLASSIFIERS,
    GATEWAY,
    LABELS,
    ROWS,
    TEXTS,
    booster,
    custom_step,
    estimator,
    table,
    traffic,
    vectorizer,
)


@dataclass(frozen=True)
class Case:
    """A project with one mistake."""

    complaint: str
    """A part of the line that has the remedy."""
    keys: str = "{}"
    """YAML whose top-level keys replace those of the valid project; null removes one."""
    files: dict = field(default_factory=dict)
    choice: int | str = 0
    """Which remedy to copy."""
    command: str = "check"
    """The command, without the project's folder."""
    rerun: str = ""
    """The command to run after the remedy, if the message names another one."""
    keeps: str = ""
    """A part of `coe.yaml` that must be there after the remedy."""
    then: str = ""
    """A part of the next refusal, if only the user can know what it asks for. By default the command must succeed."""
    is_warning: bool = False
    base: str = CLASSIFIERS


def with_large(entry):
    """Return the keys that give the model `large` this entry."""
    return f'models: {{small: "remedy_models:small", large: {entry}}}\n'


def with_promise(guarantee="accuracy: within 3% of large", load="5/s"):
    """Return a `promise` with this guarantee and load."""
    return f"promise: {{{guarantee}, p99: 2 s, load: {load}}}\n"


def with_student(name, recipe="trees"):
    """Return the keys of a project that trains one recipe, and whose cascade starts with this student."""
    keys = f"students: [{recipe}]\ncascade: [{{ask: {name}, answer_if: confidence}}, large]\n"
    return keys + with_promise("accuracy: within 8% of large")


def load_case(complaint, content, choice=0, *, load="'load, May.csv'", **options):
    """Return a case whose load is a file with a name that needs quotes."""
    return Case(complaint, with_promise(load=load), {"load, May.csv": content}, choice, **options)


def route_case(complaint, route, choice=0):
    """Return a gateway with this route."""
    return Case(complaint, f"routes: {{gpt-5.5: {route}}}", choice=choice, base=GATEWAY)


def server_case(complaint, entry, **options):
    """Return a gateway whose cheap model is self-hosted."""
    expensive = 'pro: {openai: pro, at: "http://127.0.0.1:9/v1", usd_per_million_prompt_tokens: 5, '
    expensive += "usd_per_million_completion_tokens: 30}"
    keys = f"models: {{qwen: {entry}, {expensive}}}\nroutes: {{gpt-5.5: {{ask: [qwen], else: pro}}}}\n"
    return Case(complaint, keys + options.pop("keys", ""), base=GATEWAY, **options)


def box(keys):
    """Return `machines` with a CPU instance type and a described server."""
    return f"machines: [aws/c7i.large, {{box: {{vcpus: 8, memory_gib: 32, usd_per_hour: 1, {keys}}}}}]"


UNLABELED = {"rows.csv": table(amount=AMOUNTS)}
TWO_LABELS = table(amount=AMOUNTS, label=LABELS, target=LABELS, batch=np.arange(ROWS) // 2)
TWO_TEXTS = table(title=[f"a note on order {row} of today" for row in range(ROWS)], body=TEXTS, label=LABELS)
TEXT_MODEL = "models: {large: large.skops}\ntimings: {large: {core: {1: 5 ms, 8: 30 ms}}}\n"
BALANCED = np.where(AMOUNTS > 0.7, AMOUNTS, np.where(AMOUNTS < 0.3, AMOUNTS, -1))
BALANCED_ROWS = {"rows.csv": table(amount=AMOUNTS[BALANCED >= 0], label=LABELS[BALANCED >= 0])}
SCORE = "score 'my project/rows.csv' -o scored.csv"
VLLM = "serve: 'vllm serve ./qwen --port {port}', parameters: 4B"

PROJECT_FILE = {
    "no coe.yaml": Case("does not exist", base=""),
    "misspelled key": Case("is not a known key", "{machines: null, machnes: [aws/c7i.large]}"),
    "misspelled reference": Case("no model is named", with_promise("accuracy: within 3% of lrage")),
    "no data": Case("data: is missing", "data: null"),
    "no latency": Case("needs exactly one latency", "promise: {accuracy: within 3% of large, load: 5/s}"),
    "no machines": Case("machines: is missing", "machines: null"),
    "no promise": Case("promise: is missing", "promise: null"),
    "next step": Case(": serve run", choice="coe plan", is_warning=True),
}

MODELS = {
    "pickle": Case("is a pickle", with_large("'large, v2.pkl'"), {"large, v2.pkl": estimator(kind="joblib")}),
    "misspelled file": Case("must be an existing file", with_large("lrage.skops"), {"large.skops": estimator()}),
    "misspelled type": Case(
        "not a known model type", with_large("{sklaern: large.skops}"), {"large.skops": estimator()}
    ),
    "no type": Case(
        "is not a model type",
        with_large("{model: 'large, v2.skops', description: ours}"),
        {"large, v2.skops": estimator()},
        keeps="description: ours",
    ),
    "misspelled option": Case(
        "is not a valid key",
        with_large("{sklearn: large.skops, treshold: 0.5}"),
        {"large.skops": estimator()},
        then="must name one of the classes",
    ),
    "unknown booster": Case(
        "does not identify", with_large("'large, v2.model'"), {"large, v2.model": booster}, "lightgbm"
    ),
    "threshold without class": Case(
        "must name one of the classes",
        with_large("{sklearn: large.skops, threshold: 0.4}"),
        {"large.skops": estimator()},
        "fraud",
    ),
    "threshold as a list": Case(
        "must be a probability or a score",
        with_large("{sklearn: large.skops, threshold: [0.4]}"),
        {"large.skops": estimator()},
        "fraud",
    ),
    "score without cut": Case(
        "score with a cut", with_large("'remedy_models:score'"), then="must name one of the classes"
    ),
    "other class names": Case(
        "must have the same classes",
        with_large("large.skops"),
        {"large.skops": estimator(labels=np.where(LABELS == "fine", "a", "b"))},
    ),
    "other class order": Case(
        "identifies its classes by position",
        with_large("large.skops"),
        {"large.skops": estimator(labels=(LABELS == "fine").astype(int))},
    ),
    "untrusted function": Case(
        "refers to code outside", with_large("large.skops"), {"large.skops": estimator(steps=[custom_step])}
    ),
    "text column": Case(
        "starts with a vectorizer",
        with_large("large.skops").replace(
            '"remedy_models:small"', '{function: "remedy_models:small", columns: [amount]}'
        ),
        {
            "large.skops": estimator(features=TEXTS, steps=[vectorizer]),
            "rows.csv": table(amount=AMOUNTS, body=TEXTS, label=LABELS),
        },
    ),
}

DATA = {
    "two label columns": Case(
        "could be the labels",
        "data: {file: held out/rows.csv, group: batch}",
        {"held out/rows.csv": TWO_LABELS},
        keeps="group: batch",
    ),
    "misspelled label": Case("has no column 'lable'", "data: {file: rows.csv, label: lable}"),
    "misspelled data file": Case("does not exist", "data: rwos.csv"),
    "two text columns": Case(
        "could be the model input",
        TEXT_MODEL + "data: {file: held out/rows.csv, sample: traffic}",
        {"held out/rows.csv": TWO_TEXTS, "large.skops": estimator(features=TEXTS, steps=[vectorizer])},
        keeps="sample: traffic",
    ),
    "no labels": Case(
        "no obvious label column",
        with_large("large.skops"),
        {"large.skops": estimator(), **UNLABELED},
        "differs",
        keeps="3% from large",
    ),
}

GUARANTEE = {
    "no reference for differs": Case(
        "must name the reference",
        with_large("large.skops") + with_promise("differs: at most 4%"),
        {"large.skops": estimator(), **UNLABELED},
        keeps="at most 4%",
    ),
    "no reference for students": Case(
        "must name the reference", with_promise("accuracy: within 4%") + "students: [trees]", keeps="within 4%"
    ),
    "misspelled class": Case(
        "did you mean", with_promise("accuracy: within 3% of large, each_class: {fruad: within 20 points}")
    ),
    "mistakes without prevalence": Case("must give the share", "mistakes: {fraud: {fine: 0.001 USD}}", BALANCED_ROWS),
    "cascade not certified": Case(
        "Write `accuracy",
        'models: {small: "remedy_models:poor", large: "remedy_models:large"}\ncascade: [small]',
        choice="accuracy",
    ),
    "student that does not apply": Case(
        "does not apply to large", with_student("student-int8"), keeps="answer_if: confidence"
    ),
    "misspelled student": Case("no recipe is named", with_student("student-tree"), keeps="student-trees"),
    "student that is not listed": Case("does not list its recipe", with_student("student-trees", recipe="mlp")),
    "combine in first tier": Case("combine applies only", "cascade: [{ask: small, combine: margin}, large]"),
    "one model agrees": Case("cannot disagree", "cascade: [{ask: small, answer_if: all agree}, large]"),
}

MACHINES = {
    "misspelled instance type": Case("is not an instance type", "machines: [aws/c7i.lrage]"),
    "custom instance type": Case("is not an instance type", "machines: [zzz]"),
    "laptop with others": Case("cannot be combined", "machines: [here, aws/c7i.large]"),
    "two types in one entry": Case(
        "must be a name, or one name", "machines: {aws/c7i.large: 0.08, aws/c7i.xlarge: 0.15}", keeps="c7i.large"
    ),
    "price as text": Case("must be a price", "machines: [{aws/c7i.large: $0.08}]", keeps="0.08"),
    "other region": Case(
        "has a list price only", "machines: [{aws/c7i.large: {region: eu-west-1}}]", then="got 'PRICE'"
    ),
    "misspelled machine key": Case("is not a known key", "machines: [{aws/c7i.large: {usd_per_huor: 0.08}}]"),
    "number of GPUs": Case("must name GPU types", box("accelerator: T4, accelerators: 2"), keeps="T4"),
    "two forms of GPUs": Case("cannot be combined", box("accelerator: L4, accelerators: {L4: 2}"), keeps="L4"),
    "list of GPU types": Case("must be one GPU type", box("accelerator: [T4, A10G]"), keeps="A10G"),
    "GPUs as a list": Case("must map each GPU type", box("accelerators: [T4, A10G]"), keeps="A10G"),
    "unknown GPU": Case("by its memory", box("accelerator: Zeta9"), choice="memory_gib"),
    "unknown GPU of several": Case("by its memory", box("accelerators: {Zeta9: 2}"), choice="memory_gib"),
}

PLACEMENT = {
    "nodes of two types": Case(
        "needs one instance type", "machines: [aws/c7i.large, aws/c7i.xlarge]\nplacement: {large: {nodes: 1}}"
    ),
    "batch too large": Case("must be at most", "placement: {large: {batch_size: 64}}"),
    "CPU model on a GPU": Case("runs only on CPUs", "machines: [aws/c7i.large, aws/g6.xlarge]\nplacement: {large: L4}"),
    "misspelled placed model": Case("no model is named", "placement: {lrage: CPU}"),
}

RATES = traffic("time,requests per second", "{load}")
LOAD = {
    "no unit": load_case("rates or counts", traffic("time,value", "{load}")),
    "no unit with a peak": load_case(
        "rates or counts", traffic("time,value", "{load}"), load="{file: 'load, May.csv', peak: 7/s}", keeps="peak: 7/s"
    ),
    "choose a series": load_case("has several series", traffic("time,eu rps,us rps", "{load},1")),
    "add up the series": load_case("has several series", traffic("time,eu rps,us rps", "{load},1"), "series: all"),
    "gaps": load_case("at least half", traffic("time,rps", "{load}", hours=[*range(10), *range(60, 70)])),
    "clocks went back": load_case(
        "has different values", traffic("time,rps", "{load}", hours=[0, 1, 2, *range(2, 40)], start="2026-10-25")
    ),
    "decimal separator": load_case("decimal separator", traffic("time;rps", "{load},125", separator=";")),
    "times only": load_case("evenly spaced times", traffic("time", "")),
    "no numbers": load_case("no column of numbers", traffic("time,path", "/predict")),
    "misspelled load key": load_case("has no key", RATES, load="{file: 'load, May.csv', gasp: zero}"),
    "mean without peak": Case("needs both a mean and a peak", with_promise(load="{mean: 5/s}"), keeps="mean: 5/s"),
    "load file as a trace": Case(
        "one row per time bin",
        files={"logs/load, May.csv": table(t_s=3600 * np.arange(48), rps=[3] * 48)},
        command="simulate --trace 'my project/logs/load, May.csv'",
        choice="load:",
        rerun="check",
    ),
}

COMMANDS = {
    "score without reference": Case(
        "must name the reference", "promise: null", command=f"{SCORE} --local --differs 5%"
    ),
    "score without guarantee": Case(
        "has no certified cascade", "promise: null", command=f"{SCORE} --local --certified", choice="--differs"
    ),
    "score with each_class": Case(
        "is not certified for a table",
        with_large("large.skops") + with_promise("differs: at most 5% from large, each_class: within 30 points"),
        {"large.skops": estimator()},
        "--differs",
        f"{SCORE} --local",
    ),
    "score over a result": Case(
        "--out: exists", files={"../scored.csv": "a\n1\n"}, command=f"{SCORE} --local --certified"
    ),
    "cluster files in the project": Case("is the project folder", command="plan --write 'my project'"),
    "unknown region": Case("must be regions", command="plan --regions eu-west-1", then="got 'PRICE'"),
}

GATEWAYS = {
    "no cheap models": route_case("must list cheap models", "{else: pro}"),
    "one model for facts": route_case("at least two cheap", "{ask: [nano], else: pro, answers: facts, judge: person}"),
    "no judge for facts": route_case("must be able to compare", "{ask: [nano, flash], else: pro, answers: facts}"),
    "worse above 1": route_case("must be a share", "{ask: [nano], else: pro, worse: 2}"),
    "unquoted choices": route_case("known answer format", "{ask: [nano], else: pro, answers: [yes, no]}"),
    "ignore as a name": Case(
        "list of field names",
        "routes: {gpt-5.5: {ask: [nano], else: pro, ignore: reason}}",
        base=GATEWAY,
        keeps="- reason",
    ),
    "tasks as a list": route_case("must map task names", "{ask: [nano], else: pro, tasks: [a]}"),
    "plan of a gateway": Case("describes an LLM gateway", command="plan", base=GATEWAY),
    "server without promise": server_case("is required for a plan", f"{{{VLLM}}}", command="plan"),
    "server without estimate": server_case("To estimate the savings", f"{{{VLLM}}}", is_warning=True),
    "misspelled server key": server_case("is not a key of a self-hosted", f"{{{VLLM}, gups: 1}}"),
    "fewer GPUs than the command": server_case(
        "must be the number of GPUs", "{serve: 'vllm serve ./qwen --port {port} -tp 2', parameters: 4B, gpus: 1}"
    ),
    "Ray LLM without model": server_case("must name its model", "{ray_llm: {engine_kwargs: {}}, parameters: 4B}"),
}

CASES = PROJECT_FILE | MODELS | DATA | GUARANTEE | MACHINES | PLACEMENT | LOAD | COMMANDS | GATEWAYS
