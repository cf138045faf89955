"""What a new user sees first: the help, the file of `coe init`, the progress, and the check."""

import re
from types import SimpleNamespace

import pytest

from coe.cli import console
from coe.cli.main import VERBS, run
from coe.ledger.report.summary import SummaryTier
from coe.ledger.report.views.summary_text import WIDTH, summary_lines
from coe.project.file import read_project
from coe.project.progress import UnevenStep
from docs.examples import COLUMNS, MANUAL

SCREEN_LINES = 24


@pytest.mark.parametrize("command", [*VERBS, "import prices", "import profiles", "import predictions"])
def test_help_shows_no_python_types(command, capsys):
    assert run([*command.split(), "--help"]) == 0
    assert not re.search(r"list\[|\[\[", capsys.readouterr().out)


def test_help_says_how_to_serve(capsys):
    assert run(["--help"]) == 0
    assert "serve run coe.serve:app project=." in capsys.readouterr().out


@pytest.mark.parametrize(
    ("options", "folder", "name"),
    [([], "My shop", "My-shop"), (["--ensemble"], "2027", "2027"), (["--llm"], "no", "no")],
)
def test_init_writes_a_short_file_with_a_name(tmp_path, options, folder, name):
    assert run(["init", *options, str(tmp_path / folder)]) == 0

    settings = read_project(tmp_path / folder)
    assert settings.name == name
    assert len((tmp_path / folder / "coe.yaml").read_text().splitlines()) < SCREEN_LINES


def test_a_script_can_append_keys_to_the_starter(tmp_path):
    assert run(["init", str(tmp_path)]) == 0
    with (tmp_path / "coe.yaml").open("a") as file:
        file.write("name: shop\nservice: {port: 8001}\ncascade: [first, large]\n")

    assert read_project(tmp_path).name == "shop"


def test_the_manual_shows_the_file_that_init_writes(tmp_path):
    assert run(["init", "--ensemble", str(tmp_path / "try-it")]) == 0

    assert f"# coe.yaml\n{(tmp_path / 'try-it/coe.yaml').read_text()}```" in (MANUAL / "serve.md").read_text()


@pytest.mark.parametrize(
    ("step", "done", "elapsed_s", "line"),
    [
        ("running", 4, 25, "4%"),
        ("running", 50, 25, "50%, 0:00:25 left"),
        ("running", 4, 120, "4%, 0:48:00 left"),
        (UnevenStep("searching"), 50, 120, "50%"),
    ],
)
def test_the_time_left_is_shown_only_if_the_pace_predicts_it(step, done, elapsed_s, line, monkeypatch, capsys):
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(console, "time", clock)
    monkeypatch.setattr(console.settings, "quiet", False)

    with console.steps() as progress:
        progress(step, 0, 100)
        clock.monotonic = lambda: elapsed_s
        progress(step, done, 100)

    assert capsys.readouterr().err.splitlines()[-1].strip() == line


@pytest.mark.parametrize("models", [("a", "b"), ("distilbert", "mobilenet", "student-e5.float16")])
def test_hardware_has_one_name_however_wide_the_table(models):
    hardware = ("g4dn.xlarge (T4)", "g6.xlarge (L4)")
    answers = "if all agree and are confident"
    tier = SummaryTier(reach=1, models=models, answers=answers, rule="", runs_on=hardware, devices=("T4", "L4"))
    figure = SimpleNamespace(name="cost", text="$1", detail="", evidence="estimated")

    lines = summary_lines(SimpleNamespace(tiers=[tier], figures=[figure]))

    assert all(name in "\n".join(lines) for name in (*models, *hardware))
    assert max(map(len, lines)) <= WIDTH


@pytest.mark.slow
def test_the_check_fits_one_screen_and_the_details_have_the_rest(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert run(["init", "--ensemble", "--quiet"]) == 0
    (tmp_path / "models.py").write_text((tmp_path / "models.py").read_text().replace("20_000", "20"))

    assert run(["check"]) == 0
    check, messages = capsys.readouterr()
    assert run(["plan", "--details"]) == 0
    details = capsys.readouterr().out

    assert len(console.for_terminal(check, COLUMNS, bold=False).splitlines()) <= SCREEN_LINES - 2
    assert check.count("load: traffic.csv") == 1
    assert re.findall("next: .*?(?=   |\n)", check + messages) == ["next: serve run coe.serve:app project=."]
    for moved in ("Audits: ", "Without first"):
        assert (check.count(moved), details.count(moved)) == (0, 1)
