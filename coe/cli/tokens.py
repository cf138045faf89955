"""The verb token: makes, lists and revokes the bearer tokens of a service's clients."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

import typer

from coe.cli.console import say, with_common_flags, wrote
from coe.cli.main import OPTIONS
from coe.errors import InvalidInput, Problem
from coe.io.storage import files
from coe.io.storage.parsing import flow_yaml
from coe.types import BearerTokens

app = typer.Typer(
    help="Create, list and revoke the bearer tokens of a service's clients.\n\n"
    "\b\nExample:\n  coe token new --name anna --add tokens.yaml\n  coe token revoke anna",
    no_args_is_help=True,
    **OPTIONS,
)

TokenFile = Annotated[
    Path | None, typer.Option("--file", help="Token file; defaults to the one set in coe.yaml, or tokens.yaml.")
]


@app.command()
@with_common_flags
def new(
    name: Annotated[str, typer.Option("--name", help="Client name, used in the access log and for rate limits.")],
    add: Annotated[Path | None, typer.Option("--add", help="Token file to add it to; created if missing.")] = None,
    role: Annotated[
        Literal["operator"] | None,
        typer.Option("--role", help="`operator` grants gateway operator permissions; the default is a team token."),
    ] = None,
    only: Annotated[
        Literal["expensive"] | None,
        typer.Option("--only", help="`expensive`: a gateway never sends this client's requests to cheap models."),
    ] = None,
) -> None:
    """Create a token and print it once, with its entry for the token file.

    \b
    Example:
      coe token new --name anna
      coe token new --name anna --add tokens.yaml
      coe token new --name olga --role operator --add tokens.yaml
    """
    from pydantic import ValidationError

    from coe.io.web.tokens import new_token, token_entry
    from coe.project.file import FILE, read_project

    token = new_token()
    try:
        entry = token_entry(name, token, role, only)
    except ValidationError as error:
        raise InvalidInput(Problem("--name", error.errors()[0]["msg"], name)) from None
    if add is None:
        print(token)
        say("add this entry to `tokens` in the service's token file:")
        more = "".join(f", {key}: {value}" for key, value in (("role", role), ("only", only)) if value)
        print(f"- {{name: {flow_yaml(entry.name)}, sha256: {flow_yaml(entry.sha256)}{more}}}")
        return
    is_named = not Path(FILE).is_file() or read_project(Path()).service.access.tokens is not None
    known = files.read(add, BearerTokens).tokens if add.exists() else ()
    files.write(add, BearerTokens(tokens=(*known, entry)))
    print(token)
    wrote(
        add,
        f"clients: {', '.join(token.name for token in (*known, entry))}; a running service reloads this file automatically",
    )
    if not is_named:
        say(f"{FILE} does not use this file yet; add: service: {{access: {{tokens: {flow_yaml(str(add))}}}}}")


@app.command("list")
@with_common_flags
def list_clients(file: TokenFile = None) -> None:
    """List the clients that have a token. The tokens themselves are not stored.

    \b
    Example:
      coe token list
      coe token list --file tokens.yaml
    """
    path = file or _file_here()
    tokens = files.read(path, BearerTokens).tokens
    for token in tokens:
        print(token.name)
    if operators := [token.name for token in tokens if token.role is not None]:
        say(f"operators: {', '.join(operators)}")
    if not tokens:
        say(f"{path} has no tokens, so all requests are rejected")


@app.command()
@with_common_flags
def revoke(
    name: Annotated[str, typer.Argument(help="Client name, as shown by `coe token list`.")], file: TokenFile = None
) -> None:
    """Revoke a client's tokens. A running service rejects them from the next request on.

    \b
    Example:
      coe token revoke anna
      coe token revoke anna --file tokens.yaml
    """
    path = file or _file_here()
    known = files.read(path, BearerTokens).tokens
    left = tuple(token for token in known if token.name != name)
    if len(left) == len(known):
        names = ", ".join(dict.fromkeys(token.name for token in known)) or "nobody"
        raise InvalidInput(Problem(str(path), "has no token for that client", name, f"clients with tokens: {names}"))
    files.write(path, BearerTokens(tokens=left))
    clients = ", ".join(token.name for token in left) or "none, so all requests are rejected"
    wrote(path, f"clients: {clients}; a running service reloads this file automatically")


def _file_here() -> Path:
    """The file of tokens of the project in this folder."""
    from coe.project.file import FILE, read_project

    named = read_project(Path()).service.access.tokens if Path(FILE).is_file() else None
    return Path(named or "tokens.yaml")
