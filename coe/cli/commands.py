"""The commands on a project. Each parses its options, calls the project's kind, and prints the result."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from coe.cli.consent import ask_first
from coe.cli.console import HERE, Folder, Yes, place, refuse_together, say, show, steps
from coe.errors import InvalidInput, Problem
from coe.project.file import FILE
from coe.project.folder import ProjectFolder
from coe.project.gateway.kind import Gateway
from coe.project.kind import BenchOptions, Output, PlanOptions, ProjectKind, ReportOptions, SimulateOptions, json_text
from coe.project.opening import kind_of
from coe.project.quantities import increase, per_second

AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]


def init(
    folder: Annotated[Path, typer.Argument(metavar="[FOLDER]", help="Created if missing.", show_default=False)] = HERE,
    llm: Annotated[
        bool,
        typer.Option("--llm", help="Routes between language models, and a program that plays these: no key is needed."),
    ] = False,
) -> None:
    """Write a coe.yaml: for the models and data in the folder, or with some to try.

    \b
    Example:
      coe init try-it && cd try-it && coe check
      coe init --llm try-it && cd try-it && coe gateway
    """
    from coe.members.discovery import models_in
    from coe.project.consent import agree_to_folder
    from coe.project.starter import write_proposal, write_starter

    there = "" if folder == HERE else f"cd {folder} && "
    if not llm and (text := write_proposal(folder)) is not None:  # the files may be somebody else's: nothing is agreed
        print(text)
        say(f"wrote coe.yaml; no model was loaded. Read it, then: {there}coe check")
        return
    say(f"wrote {', '.join(write_starter(folder, llm=llm))}")
    if not models_in(folder, folder):
        agree_to_folder(folder)
    elif not llm:
        say("this folder has models but no table, so coe.yaml is an example: put them and their labelled data into it")
    say(f"next: {there}coe gateway   (and beside it: python play.py)" if llm else f"next: {there}coe check")


def check(
    folder: Annotated[
        Path,
        typer.Argument(metavar="[FOLDER|LOG]", help="With a coe.yaml; or a log of requests.", show_default=False),
    ] = HERE,
    more: Annotated[
        list[Path] | None,
        typer.Argument(
            metavar="[LOG...]", help="More files of a log, as a batch at OpenAI has two.", show_default=False
        ),
    ] = None,
    as_json: AsJson = False,
    yes: Yes = False,
    per_month: Annotated[
        float | None, typer.Option("--requests-per-month", help="Monthly volume, if the log has no timestamps.")
    ] = None,
    svg: Annotated[
        Path | None, typer.Option("--svg", help="Write a plot of accuracy over cost to this file.", callback=place)
    ] = None,
) -> None:
    """Does it pay? Dollars per month against one model alone, then why. Needs no cluster.

    Where coe.yaml has routes between language models, it says whom they ask, at which prices; with a log of requests, what the
    first route would have saved. Without a coe.yaml it says what the log's models cost, and how much cheap ones could answer.

    \b
    Example:
      coe check
      coe check my-project --json
      coe check requests.jsonl
    """
    if folder.is_file():
        if as_json or svg is not None:
            rule = "is for a project, not for a log of requests"
            raise InvalidInput(Problem("--json" if as_json else "--svg", rule, str(folder), "leave it out"))
        _check_log(folder, more or [], yes=yes, per_month=per_month)
        return
    if more:
        raise InvalidInput(
            Problem(str(more[0]), "is one too many: a verdict is on one folder, or on one log", str(folder))
        )
    if per_month is not None:
        rule = "is for a log of requests, not for a project"
        raise InvalidInput(Problem("--requests-per-month", rule, str(folder), "name the log: coe check requests.jsonl"))
    ask_first(folder, yes=yes)
    with _opened(folder, yes=yes) as kind:
        output = kind.check(svg=svg, as_json=as_json)
    _print(output)


def _check_log(log: Path, more: Sequence[Path], *, yes: bool, per_month: float | None) -> None:
    """The verdict on a route of this folder's coe.yaml, from a log; without routes, what the log itself says."""
    from coe.cli.judging import person_judge
    from coe.project.gateway.log_check import check_log, overview

    reading = f"read {log.name}"
    if not (HERE / FILE).exists() or not isinstance(kind_of(ProjectFolder(HERE)), Gateway):
        with steps() as progress:
            progress(reading, 0, 1)
            shown = overview(log, *more, requests_per_month=per_month)
        print(shown)
        return

    ask_first(HERE, yes=yes)
    with steps() as progress:
        progress(reading, 0, 1)
        found = check_log(
            ProjectFolder(HERE),
            log,
            *more,
            go_on=lambda quote: _agrees(quote, yes),
            requests_per_month=per_month,
            progress=lambda done, total: progress("ask the cheap models", done, total),
            person=person_judge(),
        )
    print(found)


def up(
    folder: Folder = HERE,
    local: Annotated[
        bool, typer.Option("--local", help="Run every model on this machine; all dollars are estimates.")
    ] = False,
    address: Annotated[str | None, typer.Option("--address", help="Ray cluster; by default RAY_ADDRESS.")] = None,
    replace: Annotated[
        bool, typer.Option("--replace", help="End what others serve on the cluster; without it that is refused.")
    ] = False,
    yes: Yes = False,
) -> None:
    """Bring all up to date, deploy it on the Ray cluster there is, and print the address. Rents nothing.

    \b
    Example:
      coe up --local
      RAY_ADDRESS=10.0.0.5:6379 coe up
    """
    ask_first(folder, yes=yes)
    with _opened(folder, yes=yes) as kind:
        service = kind.up(local=local, address=address, replace=replace, tell=say)
    print(service)


def forget(
    client: Annotated[str, typer.Argument(help="As `coe report` names it.")],
    folder: Folder = HERE,
) -> None:
    """Delete what a gateway keeps under a client's name, and under those of its teams. It may be running.

    What its requests have cost stays in the sums, under "others". The access log, and what providers keep, are not touched.

    \b
    Example:
      coe forget shop
    """
    from coe.project.gateway.bills import forget as forget_client

    forget_client(ProjectFolder(folder), client)
    say(
        f"{client} is forgotten; its dollars stay in the sums, under others. Its token, if it has one: coe token revoke"
    )


def down(folder: Folder = HERE) -> None:
    """End what `up` began, and nothing else.

    \b
    Example:
      coe down
    """
    from coe.project.shutdown import down as end

    say("ended" if end(ProjectFolder(folder)) else "nothing was running")


def report(
    folder: Folder = HERE,
    html: Annotated[
        Path | None, typer.Option("--html", help="Write a page with pictures to this file.", callback=place)
    ] = None,
    as_json: AsJson = False,
    benched: Annotated[
        bool, typer.Option("--bench", help="Only the last `coe bench`, with the accuracy that its labels show.")
    ] = False,
    every: Annotated[bool, typer.Option("--all", help="Every plan served so far, a line each, and the sum.")] = False,
    month: Annotated[
        str | None, typer.Option("--month", metavar="YYYY-MM", help="The charges of all plans in this month (UTC).")
    ] = None,
    exports: Annotated[
        list[Path] | None,
        typer.Option(
            "--cloud-export", metavar="PATH", help="Take what was paid from this export: AWS, Google Cloud, FOCUS."
        ),
    ] = None,
    focus: Annotated[
        bool, typer.Option("--focus", help="Print the charges of all plans as CSV in the columns of FOCUS 1.2.")
    ] = False,
) -> None:
    """Print the service's bill since its plan was deployed, and what it would have been otherwise.

    \b
    Example:
      coe report
      coe report --html report.html
      coe report --month 2026-12 --focus
    """
    refuse_together(all=every, html=html)
    refuse_together(all=every, bench=benched)
    refuse_together(html=html, json=as_json)
    if focus or exports or month is not None:
        refuse_together(focus=focus, json=as_json)
        option = "focus" if focus else "cloud_export" if exports else "month"
        refuse_together(**{option: True}, html=html, bench=benched)
        _print_statement(folder, month, exports or (), focus=focus, as_json=as_json)
        return
    if benched:  # compares with the models' answers, and makes them again where the models have changed
        ask_first(folder)
    with _opened(folder) as kind:
        output = kind.report(ReportOptions(html, as_json, benched, every))
    _print(output)


def _print_statement(folder: Path, month: str | None, exports: Sequence[Path], *, focus: bool, as_json: bool) -> None:
    """Print a project's statement as a table, as FOCUS or as JSON."""
    from coe.project.statement import statement
    from coe.report.focus import focus_csv
    from coe.report.text import render_statement

    with _opened(folder) as kind:
        kind.project.progress("read the charges", 0, 1)
        result = statement(kind, month=month, exports=exports)
    if focus:
        print(focus_csv(kind.project.name, kind.project.file.service.billing.tags, result.charges), end="")
        _print(Output(notes=result.notes))
    else:
        _print(Output(verbatim=json_text(asdict(result))) if as_json else Output(render_statement(result)))


def plan(
    words: Annotated[
        list[str] | None, typer.Argument(metavar="[FOLDER]", help="Folder with a coe.yaml.", show_default=False)
    ] = None,
    what_if: Annotated[
        list[str] | None,
        typer.Option("--what-if", metavar="KEY=VALUE ...", help="Compare with another load, promise or price."),
    ] = None,
    against: Annotated[
        Path | None, typer.Option("--against", metavar="PLAN", help="Compare with an older plan (.coe/plan.yaml).")
    ] = None,
    at_most: Annotated[
        str | None, typer.Option("--at-most", metavar="P%", help="With --against: exit 4 if it costs over P% more.")
    ] = None,
    write: Annotated[
        Path | None, typer.Option("--write", metavar="DIR", help="Write cluster files for AWS, Google Cloud, KubeRay.")
    ] = None,
    measure: Annotated[
        str | None,
        typer.Option(
            "--measure", metavar="ADDRESS", help="Time the models on this Ray cluster first; servers also `here`."
        ),
    ] = None,
    svg: Annotated[
        Path | None,
        typer.Option("--svg", help="Draw the plan in this file: machines and dollars.", callback=place),
    ] = None,
    as_json: AsJson = False,
    as_yaml: Annotated[
        bool, typer.Option("--yaml", help="Print the plan as the keys `cascade` and `placement` of coe.yaml.")
    ] = False,
    regions: Annotated[
        str | None,
        typer.Option(
            "--regions", metavar="A=60%,B=40%", help="A cluster in each region; without shares, the cheapest ones."
        ),
    ] = None,
) -> None:
    """Print which model runs on which machine, why, and what it costs line by line.

    \b
    Example:
      coe plan
      coe plan --what-if load=400/s aws/g4dn.xlarge=0.10
      coe plan --against main-plan.yaml --at-most 10%
      coe plan --yaml
      coe plan --write cluster
      coe plan --measure 10.0.0.5:6379
    """
    from coe.planner.what_if import settings

    changes = settings([*(what_if or ()), *(word for word in words or () if "=" in word)])
    folders = [word for word in words or () if "=" not in word]
    if len(folders) > 1:
        raise InvalidInput(Problem("", "one folder at a time", " ".join(folders)))
    refuse_together(what_if=changes, against=against, write=write)
    refuse_together(json=as_json, yaml=as_yaml, against=against, write=write)
    if at_most is not None and against is None:
        raise InvalidInput(
            Problem("--at-most", "needs an older plan to compare with", remedy="name it: --against PLAN")
        )
    allowed = None if at_most is None else _number("--at-most", at_most, increase)
    folder = Path(folders[0]) if folders else HERE
    if regions is not None:
        refuse_together(regions=True, what_if=changes, against=against, measure=measure, svg=svg, yaml=as_yaml)
    ask_first(folder)
    with _opened(folder) as kind:
        output = kind.plan(PlanOptions(changes, against, allowed, write, measure, svg, regions, as_json, as_yaml), say)
    _print(output)


def simulate(
    folder: Folder = HERE,
    load: Annotated[str | None, typer.Option("--load", help="Another load than planned, such as 400/s.")] = None,
    trace: Annotated[
        Path | None, typer.Option("--trace", help="CSV with the time of every request in the column t_s.")
    ] = None,
    scenario: Annotated[
        Path | None,
        typer.Option("--scenario", help="scenario.yaml: machines that fail or come late, replicas that follow."),
    ] = None,
    seconds: Annotated[float | None, typer.Option("--seconds", min=1, help="Simulated duration in seconds.")] = None,
    page: Annotated[
        bool, typer.Option("--page", help="Show the live page that the service will have, until Ctrl-C.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """The plan on a simulated clock: latencies, answers in time, dollars.

    Runs compiled queues that follow the router's rules, or the router's own code: with --scenario, and for hosted models. Exits
    with 4 where the plan misses its latency promise.

    \b
    Example:
      coe simulate --load 400/s
      coe simulate --trace monday.csv.gz
      coe simulate --scenario failures.yaml
      coe simulate --page
    """
    if trace is not None and load is not None:
        raise InvalidInput(Problem("--load", "a trace has its own load", remedy="leave one of them out"))
    for name, given in {"json": as_json, "trace": trace, "scenario": scenario, "seconds": seconds}.items():
        refuse_together(**{"page": page, name: given})
    asked_per_s = None if load is None else _number("--load", load, per_second)
    ask_first(folder)
    if page:
        with _opened(folder) as kind:
            serve = kind.dashboard(asked_per_s)
        serve(lambda address: say(f"{address} shows the simulated service; Ctrl-C ends it."))
        return
    with _opened(folder) as kind:
        output = kind.simulate(SimulateOptions(asked_per_s, trace, scenario, seconds, as_json))
    _print(output)


def bench(
    folder: Folder = HERE,
    load: Annotated[str | None, typer.Option("--load", help="Another load than planned, such as 400/s.")] = None,
    seconds: Annotated[
        float | None, typer.Option("--seconds", min=0.1, help="How long; by default each test row is sent once.")
    ] = None,
    url: Annotated[str | None, typer.Option("--url", help="A service that `coe up` did not start.")] = None,
    token: Annotated[
        str | None, typer.Option("--token", envvar="COE_TOKEN", help="Your token, if the service needs one.")
    ] = None,
    requests: Annotated[
        Path | None, typer.Option("--requests", help="For routes: a log whose requests are sent, not made-up ones.")
    ] = None,
) -> None:
    """Send the rows that nothing was chosen on to the running service, at the planned load.

    \b
    Example:
      coe bench && coe report --bench
      coe bench --load 400/s --seconds 60
    """
    rate_per_s = None if load is None else _number("--load", load, per_second)
    ask_first(folder)
    with _opened(folder) as kind:
        output = kind.bench(BenchOptions(rate_per_s, seconds, url, token, requests))
    _print(output)


@contextmanager
def _opened(folder: Path, *, yes: bool | None = None) -> Iterator[ProjectKind]:
    """The project of a folder, with its progress on standard error.

    yes: the value of `--yes`; None for a command without it, which sends no request that costs money.
    """
    with steps() as progress:
        yield kind_of(ProjectFolder(folder, progress, None if yes is None else lambda quote: _agrees(quote, yes)))


def _print(output: Output) -> None:
    """Print the result of a command, then raise its failure."""
    if output.prose:
        show(output.prose)
    if output.verbatim:
        print(("\n" if output.prose else "") + output.verbatim.rstrip("\n"))
    for note in output.notes:
        say(note)
    if output.failure is not None:
        raise output.failure


def _number(option: str, text: str, read: Callable[[object], float]) -> float:
    """The number that the text of an option stands for, as `read` understands it."""
    try:
        return read(text)
    except ValueError as error:
        raise InvalidInput(Problem(option, str(error), text)) from None


def _agrees(quote: str, yes: bool) -> bool:
    """Ask the user to agree to requests that cost money; True if so, or with `yes`."""
    say(quote)
    return yes or typer.confirm("Send these requests?", err=True)
