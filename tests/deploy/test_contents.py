"""Which files of a project travel with its models."""

from __future__ import annotations

from pathlib import Path

import pytest

from coe.serving.cluster.contents import contents
from coe.serving.cluster.ignore_file import IGNORE
from coe.serving.cluster.node_groups import MARK

PLAN = [
    {"runner": "torch", "model": "nets.small:net", "weights": "small.safetensors", "options": {"labels": "names.csv"}}
]


def write(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@pytest.fixture
def project(tmp_path: Path) -> Path:
    write(
        tmp_path,
        {
            "nets/__init__.py": "",
            "nets/small.py": "import numpy as np\nimport shapes\nfrom .parts import layer\nnp.log(1)",
            "nets/parts.py": "from nets import blocks",
            "nets/blocks.py": "def broken(:",
            "shapes.py": "",
            "small.safetensors": "weights",
            "names.csv": "a,b",
        },
    )
    return tmp_path


NEEDED = [
    "names.csv",
    "nets/__init__.py",
    "nets/blocks.py",
    "nets/parts.py",
    "nets/small.py",
    "shapes.py",
    "small.safetensors",
]


def test_what_the_plan_names_travels_with_all_that_it_imports(project: Path) -> None:
    write(project, {"train.py": "", "README.md": "", "requirements.txt": "einops"})
    found = contents(project, PLAN)
    assert sorted(map(str, found.needed)) == sorted([*NEEDED, "requirements.txt"])
    assert list(map(str, found.others)) == ["README.md"]
    assert list(map(str, found.left_out)) == ["train.py"]
    sent, kept = found.notes()
    assert "README.md" in sent
    assert "train.py" in kept
    assert IGNORE in sent


@pytest.mark.parametrize(
    ("name", "text"),
    [
        *(
            (name, "x")
            for name in (
                "prod.env",
                "id_rsa",
                "id_ed25519",
                "server.pem",
                "Server.KEY",
                "apple.p12",
                "credentials.json",
            )
        ),
        *(
            (name, "x")
            for name in (
                "client_secret_1.json",
                "tokens.yaml",
                "_netrc",
                "kubeconfig",
                "openai_api_key.txt",
                "prod.env.bak",
            )
        ),
        ("my-project-1a2b3c.json", '{\n  "type": "service_account",\n  "private_key": "-----"}'),
        ("backup.txt", "-----BEGIN OPENSSH PRIVATE KEY-----\nb3Bl"),
        ("clients.yaml", "# who may ask\nkind: tokens\nversion: 1\n"),
        ("settings.ini", "[default]\naws_secret_access_key = x\n"),
        ("notes.md", "use sk-proj-abcdefghijklmnopqrstuvwx for now"),
        *((name, "x") for name in ("requests.jsonl", "requests.jsonl.gz", "access.log", "access.log.1", "traffic.har")),
        *(
            (name, "x")
            for name in ("customers.csv", "train.parquet", "app.sqlite", "explore.ipynb", "ledger/one.jsonl")
        ),
    ],
)
def test_secrets_logs_and_tables_stay_here_and_are_named(project: Path, name: str, text: str) -> None:
    write(project, {name: text})
    found = contents(project, PLAN)
    assert list(map(str, found.left_out)) == [name]
    assert found.others == ()
    (told,) = found.notes()
    assert name.partition("/")[0] in told
    write(project, {IGNORE: f"# ours\n!{name}\n"})
    assert list(map(str, contents(project, PLAN).others)) == [name]


@pytest.mark.parametrize(
    "name", [".env", ".netrc", ".git/config", ".aws/credentials", "env/pyvenv.cfg", "conda/conda-meta/x"]
)
def test_hidden_files_and_environments_are_no_part_of_a_project(project: Path, name: str) -> None:
    write(project, {name: "x"})
    found = contents(project, PLAN)
    assert (found.others, found.left_out) == ((), ())


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("open('vocabulary.txt')", "vocabulary.txt"),
        ("Path(__file__).with_name('labels.csv')", "labels.csv"),
        ("open('tables/labels.jsonl')", "tables/labels.jsonl"),
        ("open(f'{language}.csv')", "german.csv"),
        ("open(f'{language}_labels.csv')", "german_labels.csv"),
        ("Path('tables').iterdir()", "tables/german.csv"),
        ("glob('tables/*.tsv')", "tables/german.tsv"),
        ("Path(__file__).with_suffix('.db')", "shapes.db"),
        ("load(NAME)", "tokens.txt"),
        ("load(NAME)", "env.json"),
        ("load(NAME)", "special_tokens_map.json"),
        ("load(NAME)", "embeddings.npy"),
    ],
)
def test_a_file_that_a_model_reads_beside_its_code_travels(project: Path, code: str, name: str) -> None:
    """However the code names it."""
    write(project, {"shapes.py": code, name: "x"})
    assert name in map(str, contents(project, PLAN).travelling)


def test_a_table_that_the_settings_of_a_model_name_travels(project: Path) -> None:
    write(project, {"model.json": '{"labels": "classes.csv"}', "classes.csv": "x", "customers.csv": "x"})
    found = contents(project, [*PLAN, "model.json"])
    assert [str(path) for path in found.others] == ["classes.csv"]
    assert [str(path) for path in found.left_out] == ["customers.csv"]


def test_a_folder_of_weights_travels_whole_but_for_its_secrets(project: Path) -> None:
    write(project, {"bert/vocab.txt": "x", "bert/merges.csv": "x", "bert/hub.key": "x", "bert/.git/config": "x"})
    found = contents(project, [*PLAN, {"weights": "./bert/"}])
    assert {str(path) for path in found.needed} == {*NEEDED, "bert/vocab.txt", "bert/merges.csv"}
    assert [str(path) for path in found.left_out] == ["bert/hub.key"]


def test_the_user_has_the_last_word_except_about_what_the_plan_names(project: Path) -> None:
    write(project, {"docs/a.md": "", "docs/b.md": "", "notes.md": "", IGNORE: "docs/*\n!docs/b.md\n*.safetensors\n"})
    found = contents(project, PLAN)
    assert [str(path) for path in found.others] == ["docs/b.md", "notes.md"]
    assert Path("small.safetensors") in found.needed


def test_a_link_is_judged_by_both_its_names_and_circles_end(project: Path) -> None:
    (project / "notes.txt").symlink_to(project.parent / "id_rsa")
    (project.parent / "id_rsa").write_text("x")
    (project / "again").symlink_to(project)
    assert [str(path) for path in contents(project, PLAN).left_out] == ["notes.txt"]


def test_cluster_files_that_were_written_earlier_do_not_travel(project: Path) -> None:
    write(
        project, {"cluster/serve.yaml": f"{MARK}1234\n", "cluster/project/nets/small.py": "", "own/serve.yaml": "x: 1"}
    )
    assert [str(path) for path in contents(project, PLAN).others] == ["own/serve.yaml"]


def test_many_files_are_named_by_their_folder(project: Path) -> None:
    write(project, {f"photos/{n}.png": "" for n in range(30)} | {f"{n}.md": "" for n in range(20)})
    (told,) = contents(project, PLAN).notes()
    assert "photos/ (30)" in told or "more" in told
    assert len(told) < 200
