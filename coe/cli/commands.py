"""The commands on a project. Each parses its options, calls the project's kind, and prints the result."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from coe.cli.consent import ask_before_deploying, ask_first, is_attended
from coe.cli.console import HERE, WORD_SEPARATOR, Folder, Yes, place, refuse_together, say, set_project, show, steps
from coe.errors import InvalidInput, Problem, is_cluster_folder
from coe.gateway.project.kind import Gateway
from coe.io.storage import files
from coe.opening import kind_of
from coe.project.file import FILE
from coe.project.fleet_file import is_fleet
from coe.project.folder import ProjectFolder, locked, run_as_reader
from coe.project.kind import BenchOptions, Output, PlanOptions, ProjectKind, ReportOptions, SimulateOptions, json_text
from coe.project.quantities import increase, per_second
from coe.project.services import naming_application
from coe.types.billing import REPORT_SETTINGS
from coe.utils.escapes import escape_controls

AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]
Name = Annotated[str | None, typer.Option("--name", help="The Ray Serve application, if the project runs as several.")]
Details = Annotated[bool, typer.Option("--details", help="Print everything, instead of one screen.")]


def init(
    folder: Annotated[
        Path, typer.Argument(metavar="FOLDER", help="Project folder; created if missing.", show_default=False)
    ] = HERE,
    llm: Annotated[
        bool,
        typer.Option("--llm", help="Create an LLM gateway project with mock models; no API key is needed."),
    ] = False,
    model: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="A Hugging Face Hub model, for the texts or images in the folder."),
    ] = None,
    ensemble: Annotated[
        bool, typer.Option("--ensemble", help="Create the manual's project: an ensemble on two GPU types.")
    ] = False,
) -> None:
    """Create a coe.yaml for the models and data in a folder, or a starter project.

    \b
    Example:
      coe init try-it && cd try-it && coe check
      coe init --ensemble try-it && serve run coe.serve:app project=try-it
      coe init --model unitary/toxic-bert
      coe init --llm try-it && cd try-it && coe gateway
    """
    from coe.io.data.image_folders import count_images
    from coe.members.discovery import models_in
    from coe.project.consent import agree_to_folder
    from coe.project.starter import write_proposal, write_starter

    there = "" if folder == HERE else f"cd {shlex.quote(str(folder))} && "
    if llm and model:
        raise InvalidInput(Problem("--model", "does not apply to an LLM gateway", remedy="remove --llm"))
    refuse_together(ensemble=ensemble, llm=llm, model=model)

    # The files may be somebody else's, so nothing is agreed.
    is_example = llm or ensemble
    if not is_example and (text := write_proposal(folder, model)) is not None:
        print(escape_controls(text))
        say(f"wrote coe.yaml without loading any model. Review it, then run: {there}coe check")
        return
    say(f"wrote {', '.join(write_starter(folder, llm=llm, ensemble=ensemble))}")
    if not is_example and count_images(folder) > 1:
        say(
            "coe.yaml is an example that ignores your photos: to use them, move them into a subfolder, and set `data` to it"
        )
    if not models_in(folder, folder):
        agree_to_folder(folder)
    elif not is_example:
        say(
            "this folder has models but no data file, so coe.yaml is an example: add your models and labeled data to it"
        )
    say(f"next: {there}coe gateway   (and in another terminal: python play.py)" if llm else f"next: {there}coe check")


def check(
    folder: Annotated[
        Path,
        typer.Argument(metavar="FOLDER|LOG", help="Project folder, or a request log.", show_default=False),
    ] = HERE,
    more: Annotated[
        list[Path] | None,
        typer.Argument(metavar="LOG", help="More files of the same log; an OpenAI batch has two.", show_default=False),
    ] = None,
    as_json: AsJson = False,
    yes: Yes = False,
    per_month: Annotated[
        float | None, typer.Option("--requests-per-month", help="Monthly volume, if the log has no timestamps.")
    ] = None,
    svg: Annotated[
        Path | None, typer.Option("--svg", help="Write a plot of accuracy versus cost to this file.", callback=place)
    ] = None,
    name: Name = None,
) -> None:
    """Estimate the monthly cost and the savings over a single model. Needs no cluster.

    For an LLM gateway, list the routes, models and prices. Given a request log, estimate what the first route would
    have saved. Without a coe.yaml, report the log's cost and the share that cheap models could answer.

    \b
    Example:
      coe check
      coe check my-project --json
      coe check requests.jsonl
    """
    if folder.is_file():
        if as_json or svg is not None:
            rule = "applies to a project, not to a request log"
            raise InvalidInput(Problem("--json" if as_json else "--svg", rule, str(folder), "remove it"))
        _check_log(folder, more or [], yes=yes, per_month=per_month)
        return
    if more:
        raise InvalidInput(
            Problem(str(more[0]), "is an extra argument: coe check takes one folder or one log", str(folder))
        )
    if per_month is not None:
        rule = "applies to a request log, not to a project"
        raise InvalidInput(Problem("--requests-per-month", rule, str(folder), "pass the log: coe check requests.jsonl"))
    ask_first(folder, yes=yes)
    if is_fleet(folder):
        from coe.cli.fleet_plans import check_fleet

        _print(check_fleet(folder, partial(_agrees, yes=yes), svg=svg, as_json=as_json, name=name))
        return

    with naming_application(name):
        _print(_read(folder, "coe check", lambda kind: kind.check(svg=svg, as_json=as_json), yes=yes))


def _check_log(log: Path, more: Sequence[Path], *, yes: bool, per_month: float | None) -> None:
    """The verdict on a route of this folder's coe.yaml, from a log; without routes, what the log itself says."""
    from coe.cli.judging import person_judge
    from coe.gateway.project.log_check import check_log, overview

    reading = f"reading {log.name}"
    if not (HERE / FILE).exists() or not isinstance(kind_of(ProjectFolder(HERE)), Gateway):
        with steps() as progress:
            progress(reading, 0, 1)
            shown = overview(log, *more, requests_per_month=per_month)
        print(escape_controls(str(shown)))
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
            progress=lambda done, total: progress("querying the cheap models", done, total),
            person=person_judge(),
        )
    print(escape_controls(str(found)))


def up(
    folder: Folder = HERE,
    local: Annotated[
        bool, typer.Option("--local", help="Run every model on this machine; all costs are estimates.")
    ] = False,
    address: Annotated[
        str | None, typer.Option("--address", help="Ray cluster address; defaults to RAY_ADDRESS.")
    ] = None,
    replace: Annotated[
        bool, typer.Option("--replace", help="Stop applications that conflict with this one, instead of failing.")
    ] = False,
    yes: Yes = False,
    rollback: Annotated[
        bool, typer.Option("--rollback", help="Deploy the previous release, and pin it until --resume.")
    ] = False,
    resume: Annotated[
        bool, typer.Option("--resume", help="End the pin of a rollback, and deploy the project's plan.")
    ] = False,
    name: Name = None,
) -> None:
    """Update the plan, deploy it to a Ray cluster and print the URL. Launches no cloud instances.

    \b
    Example:
      coe up --local
      RAY_ADDRESS=10.0.0.5:6379 coe up
      coe up --rollback
    """
    refuse_together(rollback=rollback, resume=resume)
    (ask_first if rollback else ask_before_deploying)(folder, yes=yes)
    if is_fleet(folder):
        from coe.cli.fleet_services import refuse_project_options, start_fleet

        refuse_project_options(folder, "up", {"--rollback": rollback, "--resume": resume, "--name": name})
        _print(start_fleet(folder, partial(_agrees, yes=yes), local=local, address=address, replace=replace))
        return

    # A rollback takes the lock itself, since it may have to end an update that holds it.
    opened = _opened(folder, yes=yes) if rollback else _locked(folder, "coe up", yes=yes)
    with naming_application(name), opened as kind:
        deploy = partial(kind.switch_release, "rollback" if rollback else "resume") if rollback or resume else kind.up
        service = deploy(local=local, address=address, replace=replace, notify=say)
        text = str(service)
    print(escape_controls(text))


def forget(
    client: Annotated[str, typer.Argument(help="Client name, as shown by `coe report`.")],
    folder: Folder = HERE,
) -> None:
    """Delete the data that a gateway stores for a client and its teams. The gateway may be running.

    The client's costs remain in the totals, under "others". The access log and data held by providers are not affected.

    \b
    Example:
      coe forget shop
    """
    from coe.gateway.project.bills import forget as forget_client

    forget_client(ProjectFolder(folder), client)
    say(
        f"deleted the data of {client}; its costs remain in the totals, under others. To revoke its token: coe token revoke"
    )


def down(
    folder: Folder = HERE,
    name: Name = None,
    address: Annotated[
        str | None, typer.Option("--address", help="The Ray cluster, if the project runs on several.")
    ] = None,
) -> None:
    """Stop what `coe up` started, and nothing else.

    With --name, stop that application of the project, whichever command has deployed it.

    \b
    Example:
      coe down
      coe down --name staging
    """
    from coe.deploy.services.shutdown import describe_other_service
    from coe.deploy.services.shutdown import down as end
    from coe.project.running import running

    if is_fleet(folder):
        from coe.cli.fleet_services import refuse_project_options, stop_fleet

        refuse_project_options(folder, "down", {"--name": name})
        stop_fleet(folder, address)
        return

    set_project(folder)
    with naming_application(name):
        project = ProjectFolder(folder)
        otherwise = "nothing was running" if running(project) is None else "nothing was stopped"
        say("stopped" if end(project, address, say) else describe_other_service(project, address) or otherwise)


def report(
    folder: Folder = HERE,
    html: Annotated[
        Path | None, typer.Option("--html", help="Write an HTML report with plots to this file.", callback=place)
    ] = None,
    as_json: AsJson = False,
    benched: Annotated[
        bool, typer.Option("--bench", help="Report only the last `coe bench`, with accuracy from its labels.")
    ] = False,
    every: Annotated[bool, typer.Option("--all", help="List every plan served so far, with the total.")] = False,
    month: Annotated[
        str | None,
        typer.Option("--month", metavar="YYYY-MM", help="Report the charges of all plans in this month."),
    ] = None,
    exports: Annotated[
        list[Path] | None,
        typer.Option(
            "--cloud-export",
            metavar="PATH",
            help="Reconcile with this AWS, Google Cloud or FOCUS billing export, and use its charges.",
        ),
    ] = None,
    focus: Annotated[bool, typer.Option("--focus", help="Print the charges of all plans as FOCUS 1.2 CSV.")] = False,
    jobs: Annotated[bool, typer.Option("--jobs", help="Report the jobs of `coe score`.")] = False,
    labels: Annotated[
        Path | None,
        typer.Option("--labels", help="Report the live accuracy from a table with id and label."),
    ] = None,
    differing: Annotated[
        bool, typer.Option("--differing", help="Print the audited queries that differ as CSV, to label them.")
    ] = False,
    query: Annotated[
        str | None,
        typer.Option("--query", metavar="ID", help="Explain the answer to this item, with each model's vote."),
    ] = None,
    details: Details = False,
    name: Name = None,
) -> None:
    """Report the service's cost since its plan was deployed, compared with the baseline.

    \b
    Example:
      coe report
      coe report --details
      coe report --query order-17
      coe report --html report.html
      coe report --month 2026-12 --cloud-export cur/ --html december.html
      coe report --month 2026-12 --focus
    """
    refuse_together(all=every, html=html, jobs=jobs)
    refuse_together(all=every, bench=benched, jobs=jobs, labels=labels, differing=differing, query=query)
    refuse_together(html=html, json=as_json, differing=differing)
    refuse_together(html=html, query=query)
    if is_fleet(folder):
        from coe.cli.fleet_services import refuse_project_options, report_fleet

        flags = {"--bench": benched, "--jobs": jobs, "--differing": differing, "--details": details, "--focus": focus}
        values = {"--labels": labels, "--query": query, "--cloud-export": exports and exports[0], "--name": name}
        refuse_project_options(folder, "report", {**flags, **values})
        _print(report_fleet(folder, month=month, html=html, as_json=as_json))
        return

    if focus or exports or month is not None:
        refuse_together(focus=focus, json=as_json, html=html)
        option = "focus" if focus else "cloud_export" if exports else "month"
        refuse_together(**{option: True}, bench=benched)
        refuse_together(**{option: True}, jobs=jobs, labels=labels, differing=differing, query=query)
        with naming_application(name):
            _print_statement(folder, month, exports or (), html, focus=focus, as_json=as_json)
        return
    from coe.project.job_records import job_report

    if benched:  # compares with the models' answers, and makes them again where the models have changed
        ask_first(folder)
    with naming_application(name), _opened_for_report(folder) as kind:
        options = ReportOptions(html, as_json, benched, every, labels, differing, details, query)
        output = job_report(kind.project, as_json) if jobs else kind.report(options)
    _print(output)


def _print_statement(
    folder: Path, month: str | None, exports: Sequence[Path], html: Path | None, *, focus: bool, as_json: bool
) -> None:
    """Print a project's statement as text, FOCUS or JSON. With `html`, write it as a page instead."""
    from coe.deploy.services.statement import statement
    from coe.ledger.report.views.focus import focus_csv
    from coe.ledger.report.views.statement import (
        reconciliation_notes,
        render_statement,
        statement_as_dict,
        statement_page,
    )

    with _opened_for_report(folder) as kind:
        kind.project.progress("reading the charges", 0, 1)
        result = statement(kind, month=month, exports=exports)

    project = kind.project
    if focus:
        print(
            focus_csv(project.name, project.file.service.billing.tags, result.charges, result.period.time_zone), end=""
        )
        _print(Output(notes=(*reconciliation_notes(result), *result.notes)))
    elif as_json:
        _print(Output(verbatim=json_text(statement_as_dict(result))))
    elif html is not None:
        files.write_text(html, statement_page(project.name, result))
        _print(Output(notes=[f"wrote {html}: open it in a browser"]))
    else:
        _print(Output(render_statement(result)))


def plan(
    words: Annotated[
        list[str] | None, typer.Argument(metavar="FOLDER", help="Project folder with a coe.yaml.", show_default=False)
    ] = None,
    what_if: Annotated[
        list[str] | None,
        typer.Option(
            "--what-if",
            metavar="KEY=VALUE ...",
            help="Compare with a change of any keys of coe.yaml. Repeat the option for further variants.",
        ),
    ] = None,
    html: Annotated[
        Path | None,
        typer.Option("--html", help="With --what-if: write the comparison as a page to this file.", callback=place),
    ] = None,
    against: Annotated[
        Path | None, typer.Option("--against", metavar="PLAN", help="Compare with an earlier plan (.coe/plan.yaml).")
    ] = None,
    at_most: Annotated[
        str | None,
        typer.Option(
            "--at-most",
            metavar="P%",
            help="With --against: exit with code 4 if the cost per query rises by more than P%.",
        ),
    ] = None,
    write: Annotated[
        Path | None,
        typer.Option("--write", metavar="DIR", help="Write cluster files for AWS, Google Cloud and KubeRay."),
    ] = None,
    measure: Annotated[
        str | None,
        typer.Option(
            "--measure",
            metavar="ADDRESS",
            help="Profile the models first, on this Ray cluster or, with `here`, on this machine.",
        ),
    ] = None,
    svg: Annotated[
        Path | None,
        typer.Option("--svg", help="Write a plot of the placement and its cost to this file.", callback=place),
    ] = None,
    as_json: AsJson = False,
    as_yaml: Annotated[
        bool, typer.Option("--yaml", help="Print the plan as the `cascade` and `placement` keys of coe.yaml.")
    ] = False,
    regions: Annotated[
        str | None,
        typer.Option(
            "--regions",
            metavar="A=60%,B=40%",
            help="Plan one cluster per region. Omit the load percentages to find the cheapest split.",
        ),
    ] = None,
    details: Details = False,
    trial: Annotated[
        str | None,
        typer.Option(
            "--trial",
            metavar="TYPE",
            help="With --measure: rent one node of this instance type, profile it and release it. "
            "With --write: add an empty node group for that.",
        ),
    ] = None,
) -> None:
    """Show which model runs on which instance type, and what that costs.

    \b
    Example:
      coe plan
      coe plan --details
      coe plan --what-if load=400/s aws/g4dn.xlarge=0.10
      coe plan --what-if load=2x --what-if accuracy=3% --html options.html
      coe plan --against main-plan.yaml --at-most 10%
      coe plan --yaml
      coe plan --write cluster
      coe plan --measure 10.0.0.5:6379
    """
    changes = _what_ifs(what_if or (), [word for word in words or () if "=" in word])
    folders = [word for word in words or () if "=" not in word]
    if len(folders) > 1:
        raise InvalidInput(Problem("", "expected one folder", " ".join(folders)))
    refuse_together(what_if=changes, against=against, write=write)
    refuse_together(json=as_json, yaml=as_yaml, against=against, write=write)
    if html is not None and not changes:
        raise InvalidInput(Problem("--html", "needs variants to compare", remedy="add --what-if load=2x"))
    if at_most is not None and against is None:
        raise InvalidInput(Problem("--at-most", "needs an earlier plan to compare with", remedy="add --against PLAN"))
    if trial is not None and measure is None and write is None:
        raise InvalidInput(Problem("--trial", "needs a cluster to rent the node", trial, "add --measure ADDRESS"))
    allowed = None if at_most is None else _number("--at-most", at_most, increase)
    folder = Path(folders[0]) if folders else HERE
    if regions is not None:
        refuse_together(
            regions=True, what_if=changes, against=against, measure=measure, svg=svg, yaml=as_yaml, trial=trial
        )
    ask_first(folder)
    options = PlanOptions(
        changes, against, allowed, write, measure, svg, regions, as_json, as_yaml, details, trial, html
    )
    if is_fleet(folder):
        from coe.cli.fleet_plans import plan_fleet_folder

        _print(plan_fleet_folder(folder, options))
        return

    if measure is None and write is None:
        _print(_read(folder, "coe plan", lambda kind: kind.plan(options, say)))
        return

    with _locked(folder, "coe plan") as kind:
        output = kind.plan(options, say)
    _print(output)


def _what_ifs(options: Sequence[str], loose_words: Sequence[str]) -> list[dict[str, str]]:
    """Return the changes of each `--what-if`. Changes that follow no such option belong to all."""
    if not options and not loose_words:
        return []

    from coe.project.what_if.edits import parse_changes

    variants = [option.split(WORD_SEPARATOR) for option in options] or [[]]
    return [parse_changes([*words, *loose_words]) for words in variants]


def simulate(
    folder: Folder = HERE,
    load: Annotated[str | None, typer.Option("--load", help="Override the planned load, such as 400/s.")] = None,
    trace: Annotated[
        Path | None, typer.Option("--trace", help="CSV file with request arrival times in column t_s.")
    ] = None,
    scenario: Annotated[
        Path | None,
        typer.Option("--scenario", help="YAML file with node failures, startup delays and autoscaling."),
    ] = None,
    seconds: Annotated[float | None, typer.Option("--seconds", min=1, help="Simulated duration in seconds.")] = None,
    page: Annotated[
        bool, typer.Option("--page", help="Serve the dashboard of the simulated service until Ctrl-C.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Simulate the plan and report latency, SLO attainment and cost.

    Exits with code 4 if the plan misses its latency SLO. Scenarios use a slower, more detailed engine.

    \b
    Example:
      coe simulate --load 400/s
      coe simulate --trace monday.csv.gz
      coe simulate --scenario failures.yaml
      coe simulate --page
    """
    if trace is not None and load is not None:
        raise InvalidInput(
            Problem("--load", "cannot be combined with --trace, which sets the load", remedy="remove one of them")
        )
    for name, given in {"json": as_json, "trace": trace, "scenario": scenario, "seconds": seconds}.items():
        refuse_together(**{"page": page, name: given})
    asked_per_s = None if load is None else _number("--load", load, per_second)
    ask_first(folder)
    if page:
        with _opened(folder) as kind:
            serve = kind.dashboard(asked_per_s)
        serve(lambda address: say(f"Dashboard of the simulated service: {address} (Ctrl-C to stop)"))
        return
    with _opened(folder) as kind:
        output = kind.simulate(SimulateOptions(asked_per_s, trace, scenario, seconds, as_json))
    _print(output)


def bench(
    folder: Folder = HERE,
    load: Annotated[str | None, typer.Option("--load", help="Override the planned load, such as 400/s.")] = None,
    seconds: Annotated[
        float | None, typer.Option("--seconds", min=0.1, help="Duration; by default, each test row is sent once.")
    ] = None,
    url: Annotated[str | None, typer.Option("--url", help="URL of a service that `coe up` did not start.")] = None,
    token: Annotated[
        str | None, typer.Option("--token", envvar="COE_TOKEN", help="Bearer token, if the service requires one.")
    ] = None,
    requests: Annotated[
        Path | None,
        typer.Option("--requests", help="For a gateway: replay this request log instead of synthetic requests."),
    ] = None,
    name: Name = None,
) -> None:
    """Load test the running service with held-out rows, at the planned load.

    \b
    Example:
      coe bench && coe report --bench
      coe bench --load 400/s --seconds 60
    """
    rate_per_s = None if load is None else _number("--load", load, per_second)
    ask_first(folder)
    with naming_application(name), _opened(folder) as kind:
        output = kind.bench(BenchOptions(rate_per_s, seconds, url, token, requests))
    _print(output)


@contextmanager
def _opened(folder: Path, *, yes: bool | None = None) -> Iterator[ProjectKind]:
    """The project of a folder, with its progress on standard error.

    yes: the value of `--yes`; None for a command without it, which sends no request that costs money.
    """
    set_project(folder)
    with steps() as progress:
        yield kind_of(ProjectFolder(folder, progress, None if yes is None else lambda quote: _agrees(quote, yes)))


@contextmanager
def _locked(folder: Path, command: str, *, yes: bool | None = None) -> Iterator[ProjectKind]:
    """Open a project for a command that writes to it, after waiting for any other such command."""
    with _opened(folder, yes=yes) as kind, locked(kind.project, command):
        yield kind_of(ProjectFolder(folder, kind.project.progress, kind.project.go_on))


def _read(folder: Path, command: str, run: Callable[[ProjectKind], Output], *, yes: bool | None = None) -> Output:
    """Run a command that waits for others only if a result is missing."""
    with _opened(folder, yes=yes) as kind:
        return run_as_reader(kind.project, command, lambda: run(kind_of(kind.project)))


@contextmanager
def _opened_for_report(folder: Path) -> Iterator[ProjectKind]:
    """Open a project, or a folder from `coe plan --write`, which is all that a cluster's nodes have."""
    if (folder / FILE).exists() or not (folder / REPORT_SETTINGS).is_file():
        with _opened(folder) as kind:
            yield kind
        return

    from coe.deploy.up.deployed_project import DeployedProject

    set_project(folder)
    is_cluster_folder.set(True)
    with steps() as progress:
        yield kind_of(DeployedProject(folder, progress))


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
    from coe.project.folder import Question

    if isinstance(quote, Question):
        return yes or (is_attended() and typer.confirm(f"{quote} {quote.prompt}", err=True))

    say(quote)
    return yes or typer.confirm("Send these requests?", err=True)
