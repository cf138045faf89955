"""The verbs of a project: each opens the folder's `coe.yaml`, calls one function and prints."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from coe.cli.consent import ask_first
from coe.cli.console import HERE, Folder, Yes, place, refuse_together, say, show, steps, today, wrote
from coe.cli.regions import Regions, plan_regions
from coe.cli.statement import CloudExport, Focus, Month, print_statement
from coe.errors import CannotCertify, GateExceeded, InvalidInput, Problem
from coe.types import ApiPrice, Offer

if TYPE_CHECKING:
    from coe.project.folder import ProjectFolder

SOON_S = 60.0
"""The longest that a simulation takes without saying so beforehand."""
AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]


def init(
    folder: Annotated[Path, typer.Argument(metavar="[FOLDER]", help="Created if missing.", show_default=False)] = HERE,
    llm: Annotated[
        bool,
        typer.Option("--llm", help="Routes between language models, and a program that plays these: no key is needed."),
    ] = False,
) -> None:
    """Write a coe.yaml that runs, with data and models to try.

    \b
    Example:
      coe init try-it && cd try-it && coe check
      coe init --llm try-it && cd try-it && coe gateway
    """
    from coe.project.consent import agree_to_folder
    from coe.project.starter import write_starter

    say(f"wrote {', '.join(write_starter(folder, llm=llm))}")
    agree_to_folder(folder)
    there = "" if folder == HERE else f"cd {folder} && "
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
    from coe.project.folder import ProjectFolder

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
    gateway = ProjectFolder(folder)
    if gateway.file.routes and svg is None:
        _check_routes(gateway, as_json)
        return
    from coe.project.project import Project

    with steps() as progress:
        found = (project := Project(folder, progress, lambda quote: _agrees(quote, yes))).check()
    if svg is not None:
        from coe.report.front_plot import front_plot
        from coe.storage import files

        files.write_text(svg, front_plot(project.front()))
        wrote(svg, "accuracy over cost")
    _print_json(found.as_dict()) if as_json else show(str(found))
    if found.refusal:
        raise CannotCertify("the cascade in coe.yaml is not certified, so coe up and serve run refuse it")
    if as_json:
        return
    _tell_age(found.plan.offers)
    if found.is_choice_open:
        say("\nnext: choose in coe.yaml, as described above. Until then, coe up serves the more expensive plan")
    else:
        say("\nnext: coe up --local   (every model on this machine), or coe plan")


def _check_routes(project: ProjectFolder, as_json: bool) -> None:
    """The content of a coe.yaml with routes, where it could be served."""
    from coe.cost.hosted import listed_price
    from coe.project.gateway.access_notes import access_notes
    from coe.project.gateway.prompts import who_gets_prompts
    from coe.project.gateway.routes import complete_config, found_routes

    verdict = {}
    if project.has_servers:
        from coe.cli import server_plans

        verdict = server_plans.check(project, as_json=as_json)
    config = complete_config(project)
    if as_json:
        _print_json(verdict | config.model_dump(mode="json", include={"models", "routes"}, exclude_none=True))
        return
    print(f"{found_routes(config)}\n\n{who_gets_prompts(config)}")
    for note in access_notes(config):
        say(f"\n{note}")
    listed = [listed_price(model.openai, model.at) for model in config.models.values()]
    _tell_age([price for price in listed if price is not None])
    say("\nnext: coe up --local, or coe check requests.jsonl   (what the first route would have saved on a log)")


def _tell_age(priced: Sequence[Offer | ApiPrice]) -> None:
    """The age of the oldest listed price that a verdict rests on, and the way to newer ones."""
    from coe.types.hardware import age_days

    listed = [
        price for price in priced if isinstance(price, ApiPrice) or price.market in ("on_demand", "spot", "reserved")
    ]
    if listed:
        oldest = min(listed, key=lambda price: price.date)
        days = age_days(oldest, today())
        say(
            f"\nPrices: of {oldest.date}{f', {days} days old' if days > 0 else ''}. For newer ones: coe import prices latest"
        )


def _check_log(log: Path, more: Sequence[Path], *, yes: bool, per_month: float | None) -> None:
    """The verdict on a route of this folder's coe.yaml, from a log; without routes, what the log itself says."""
    from coe.cli.judging import person_judge
    from coe.project.file import FILE
    from coe.project.folder import ProjectFolder
    from coe.project.gateway.routes import check_log, overview

    reading = f"read {log.name}"
    if not (HERE / FILE).exists() or not ProjectFolder(HERE).file.routes:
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
    from coe.project.deployment import up as start
    from coe.project.project import Project

    ask_first(folder, yes=yes)
    with steps() as progress:
        project = Project(folder, progress, lambda quote: _agrees(quote, yes))
        service = start(project, local=local, address=address, replace=replace, tell=say)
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
    from coe.project.folder import ProjectFolder
    from coe.project.gateway.routes import forget as forget_client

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
    from coe.project.project import Project
    from coe.project.service import down as end

    say("ended" if end(Project(folder)) else "nothing was running")


def _report_routes(project: ProjectFolder, html: Path | None, *, as_json: bool) -> None:
    """`report` for language models behind one address."""
    from coe.project.gateway import routes as gateway
    from coe.storage import files

    found = gateway.report(project)
    if html is not None:
        from coe.gateway.routes.page import as_page

        files.write_text(html, as_page(found))
        wrote(html, "open it in a browser")
    else:
        print(found.model_dump_json(indent=1)) if as_json else show(gateway.in_words(found))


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
    month: Month = None,
    exports: CloudExport = None,
    focus: Focus = False,
) -> None:
    """Print the service's bill since its plan was deployed, and what it would have been otherwise.

    \b
    Example:
      coe report
      coe report --html report.html
      coe report --month 2026-12 --focus
    """
    from coe.project.folder import ProjectFolder

    refuse_together(all=every, html=html)
    refuse_together(all=every, bench=benched)
    refuse_together(html=html, json=as_json)
    if focus or exports or month is not None:
        refuse_together(focus=focus, json=as_json)
        option = "focus" if focus else "cloud_export" if exports else "month"
        refuse_together(**{option: True}, html=html, bench=benched)
        print_statement(folder, month, exports or (), focus=focus, as_json=as_json)
        return
    gateway = ProjectFolder(folder)
    if gateway.file.routes:
        for option, is_given in (("--bench", benched), ("--all", every)):
            if is_given:
                rule = "is for classifiers, and these are routes between language models"
                raise InvalidInput(Problem(option, rule, str(folder / "coe.yaml"), "leave it out"))
        _report_routes(gateway, html, as_json=as_json)
        return
    from coe.project.project import Project
    from coe.project.service import report as summarise

    project = Project(folder)
    if every:
        from coe.project.service import past_bills
        from coe.report.text import render_history

        bills = past_bills(project)
        as_text = render_history(bills)
        print(json.dumps([bill.model_dump(mode="json") for bill in bills]) if as_json else as_text.rstrip())
        return
    if benched:  # compares with the models' answers, and makes them again where the models have changed
        ask_first(folder)
    with steps() as progress:
        progress("read the ledger", 0, 1)
        found = summarise(project, benched=benched)
    if html is not None:
        from coe.report.html import render_html
        from coe.storage import files

        files.write_text(html, render_html(found))
        wrote(html, "open it in a browser")
    elif as_json:
        print(found.model_dump_json(indent=1))
    else:
        from coe.report.text import render_text

        show(render_text(found))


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
    regions: Regions = None,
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
    from coe.project.project import Project
    from coe.project.quantities import increase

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
    ask_first(folder)
    if (project := Project(folder)).has_servers:
        from coe.cli import server_plans

        server_plans.refuse_options(svg=svg, regions=regions, yaml=as_yaml)
        server_plans.plan(project, changes, against, allowed, write, measure, as_json=as_json)
        return
    if regions is not None:
        refuse_together(regions=True, what_if=changes, against=against, measure=measure, svg=svg, yaml=as_yaml)
        plan_regions(folder, regions, write, as_json=as_json)
        return
    with steps() as progress:
        project = Project(folder, progress)
        if measure is not None:
            project.measure(measure)
        found = project.plan()
        other = project.plan(what_if=changes) if changes else None
    if svg is not None:
        from coe.report.plan_plot import plan_plot
        from coe.storage import files

        files.write_text(svg, plan_plot(other or found))
        wrote(svg, "the plan as a picture")
    if as_json:
        print((other or found).model_dump_json(indent=1, exclude_none=True))
    elif as_yaml:
        from coe.project.classifiers.placement_key import as_keys

        print(as_keys(other or found), end="")
    elif other is not None:
        _print_difference(found, other, ("now", ", ".join("=".join(change) for change in changes.items())), None)
    elif against is not None:
        from coe.storage import files
        from coe.types import Plan

        _print_difference(files.read(against, Plan), found, (str(against), "now"), allowed)
    elif write is not None:
        from coe.project.deployment import write_cluster_files

        for note in write_cluster_files(project, write):
            say(note)
        names = ", ".join(sorted(path.name for path in write.iterdir() if path.is_file()))
        wrote(write, f"{names}; each says how to use it")
    else:
        from coe.report.money import monthly

        placement = f"\n{project.check().placement()}" if project.file.placement else ""
        show(f"{monthly(found).sentence}{placement}\n\n{found.explain(project.profiles())}")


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
    from dataclasses import asdict
    from functools import partial

    from coe.cli.request_traces import read_trace
    from coe.project.project import Project
    from coe.project.quantities import per_second
    from coe.simulator.arrivals import poisson, replay, stream
    from coe.simulator.trial import DURATION_S, Simulation, Trial
    from coe.storage import files
    from coe.types import Scenario

    if trace is not None and load is not None:
        raise InvalidInput(Problem("--load", "a trace has its own load", remedy="leave one of them out"))
    for name, given in {"json": as_json, "trace": trace, "scenario": scenario, "seconds": seconds}.items():
        refuse_together(**{"page": page, name: given})
    asked_per_s = None if load is None else _number("--load", load, per_second)
    ask_first(folder)
    if (project := Project(folder)).has_servers:
        from coe.cli import server_plans

        server_plans.refuse_options(scenario=scenario, page=page)
        server_plans.simulate(project, asked_per_s, trace, seconds, as_json=as_json)
        return
    with steps() as progress:
        project = Project(folder, progress)
        plan, table = project.plan(), project.predictions()
        trial = Trial(
            plan,
            project.profiles(),
            table.split("test" if (table.splits == "test").any() else "certification"),
            None if scenario is None else files.read(scenario, Scenario),
        )
        if page:
            from coe.cli.simulated_page import SimulatedService, serve_page

            advance = partial(progress, "simulate the last minutes")
            simulated = SimulatedService(trial, asked_per_s or plan.workload.rate_per_s, advance)
    if page:
        serve_page(simulated, lambda address: say(f"{address} shows the simulated service; Ctrl-C ends it."))
        return
    with steps() as progress:
        if trace is not None:
            arrival_s = replay(read_trace(trace)[0])
            arrival_s = arrival_s if seconds is None else arrival_s[arrival_s < seconds]
        else:
            arrival_s = poisson(stream(0, "arrivals"), asked_per_s or plan.workload.rate_per_s, seconds or DURATION_S)
        step, lasts_s = "simulate", trial.lasts_s(len(arrival_s))
        if lasts_s > SOON_S:
            step += (
                f" {len(arrival_s):,} queries, which takes some {lasts_s / 60:.0f} min; less with --seconds or --load"
            )
        progress(step, 0, 1)
        found = Simulation(plan, (trial.run(arrival_s, progress=partial(progress, step)),))
    if as_json:
        _print_json([{**asdict(run.figures), "engine": run.engine} for run in found.runs])
    else:
        print(found)
    if not found.verdict.kept:
        raise GateExceeded([str(found.verdict)])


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
    from coe.project.project import Project
    from coe.project.quantities import per_second
    from coe.project.service import bench as drive

    rate_per_s = None if load is None else _number("--load", load, per_second)
    ask_first(folder)
    project = Project(folder)
    if project.file.routes:
        from coe.project.gateway.bench import bench_routes

        print(bench_routes(project, load=rate_per_s, seconds=seconds, url=url, token=token, log=requests))
        return
    if requests is not None:
        raise InvalidInput(
            Problem("--requests", "is for routes between language models", str(requests), "leave it out")
        )
    print(drive(project, load=rate_per_s, seconds=seconds, url=url, token=token))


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


def _print_json(value: object) -> None:
    import json

    print(json.dumps(value, indent=1))


def _print_difference(before: object, after: object, names: tuple[str, str], at_most: float | None) -> None:
    """Print the differences between two plans; exit 4 where it costs more than allowed."""
    from coe.planner.diff import as_text, diff

    found = diff(before, after, names)  # type: ignore[arg-type]  # plans
    print(as_text(found), end="")
    if at_most is not None and found.cost_increase > at_most + 1e-9:
        raise GateExceeded([f"a query costs {found.cost_increase:.1%} more, allowed are {100 * at_most:g}%"])
