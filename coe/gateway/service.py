"""The routes in service, with their ledgers and states. They can be changed while requests are answered."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import re
import secrets
from collections.abc import Callable
from datetime import UTC, date, datetime
from functools import partial
from pathlib import Path

from coe.cost.hosted import publisher_of
from coe.errors import InvalidInput, Unavailable
from coe.gateway import deprecations, migrations
from coe.gateway.access.clients import Client, ClientList, Refused
from coe.gateway.accounting.billing import Billing
from coe.gateway.accounting.in_flight_calls import left_behind
from coe.gateway.accounting.retention import FORGET, delete_old, forget_wanted
from coe.gateway.capacity import Capacity
from coe.gateway.config import GatewayConfig, key_of
from coe.gateway.judges import judge_for
from coe.gateway.providers import ConnectionPools, Provider
from coe.gateway.replication.journal import LeaderLock
from coe.gateway.replication.refusals import REFUSED, Refusals
from coe.gateway.replication.sharing import Sharing
from coe.gateway.replication.store import Store, store_of
from coe.gateway.route_handler import RouteHandler
from coe.gateway.routes.config import Route
from coe.gateway.routes.events import Shared
from coe.gateway.routes.outages import Failure, sentences
from coe.gateway.routes.state import RouteState, load_configured_state
from coe.io.web.clock import now_s

EVERY_S = 0.2
"""Seconds between writes of the ledgers: the most that a killed gateway loses."""
SHARED_EVERY_S = 1.0
"""Seconds after which other gateways know what this one has learnt."""
RENT = "rent.lock"
"""The lock of the gateway whose ledgers have the hours of one's own servers."""
SALT = "salt.txt"
"""The name of the salt in a store."""
MAX_LETTERS = 100
"""The most letters of a route's name in that of its file."""

log = logging.getLogger("coe.gateway")


class GatewayService:
    """The routes of a gateway, with their clients, connections and ledgers."""

    loop: asyncio.AbstractEventLoop
    """The event loop on which requests are answered."""

    def __init__(self, config: GatewayConfig, proxy_connections: int | None = None) -> None:
        """config: without routes where `configure` will bring them before the first request.
        proxy_connections: the limit of a proxy in front, where that is known.

        Raises `InvalidInput` for a config that cannot be served, such as one without its keys.
        """
        self.config = config
        self._sharing = _sharing(config)
        salt = None if self._sharing is None else _salt(self._sharing.folder, self._sharing.store)
        self.clients = ClientList(config.access, is_local=config.is_local, salt=salt)
        self._has_rent = LeaderLock(None if config.folder is None else Path(config.folder) / RENT)
        self.pools = ConnectionPools()
        self.capacity = Capacity(config, proxy_connections)
        self.routes: dict[str, RouteHandler] = {}
        self.problem: str | None = None
        """The reason why the latest config is not served."""
        self.before_close: list[Callable[[], None]] = []
        """Functions that add the last dollars to the bills."""
        self._models: dict[str, Provider] = {}
        self._providers: list[Provider] = []
        """The same, once for each route."""
        self._refusals = self.shared(REFUSED, Refusals.read, Refusals())
        self._bills: dict[str, Billing] = {}
        self._last_days: dict[str, date] = {}
        self._writing: asyncio.Task[None] | None = None
        self._leaving: set[asyncio.Task[None]] = set()
        if config.folder is not None:
            migrations.rename_states(Path(config.folder), lambda text: state_name(RouteState.read(text).route.name))
        if config.routes:
            self.configure(config)

    @property
    def default(self) -> RouteHandler:
        """The route whose expensive provider gets requests without a route."""
        return next(iter(self.routes.values()))

    def default_for(self, model: str) -> RouteHandler:
        """The same for a model that the config does not name: a route to the same publisher, such as Anthropic, comes first."""
        publisher = publisher_of(model)
        same = (
            route
            for route in self.routes.values()
            if publisher and publisher_of(route.expensive.served_as) == publisher
        )
        return next(same, self.default)

    @property
    def problems(self) -> tuple[str, ...]:
        """Sentences for the operator: a config that was refused, and models that keep failing."""
        refused = f"A configuration change was rejected, and the routes are unchanged: {self.problem}"
        found = [] if self.problem is None else [refused]
        if self._sharing is not None and self._sharing.problem:
            found.append(self._sharing.problem)
        if self.capacity.problem:
            found.append(self.capacity.problem)
        found += self.pools.servers.problems
        found += [route.outdated_warning for route in self.routes.values() if route.outdated_warning]
        found += deprecations.warnings(self._last_days, datetime.fromtimestamp(now_s(), UTC).date())
        return (*found, *sentences(route.state.outages for route in self.routes.values()))

    def model(self, name: str) -> Provider | None:
        """The model of the config that a request names: by its name there, or by its provider's name if only one has that."""
        entries = self.config.models
        found = [name] if name in entries else [key for key, entry in entries.items() if entry.openai == name]
        return self._models[found[0]] if len(found) == 1 else None

    def key_for(self, model: Provider, client: Client) -> str | None:
        """The client's key, where it goes to the model's provider anyway; None for the operator's.

        Raises `Refused` for a client that may not use that one: no provider has accepted its own key yet.
        """
        if client.only_expensive and all(model.name != route.expensive.name for route in self.routes.values()):
            raise Refused(
                f"{model.name} is not allowed: this request is restricted to expensive models: {', '.join(self.routes)}",
                403,
            )
        expensive = [route.expensive.origins for route in self.routes.values()]
        if client.key is None or any(model.origins <= origins for origins in expensive):
            return client.key
        if client.needs_no_key or any(self.clients.is_accepted(client, origins) for origins in expensive):
            return None
        remedy = f"Send a gateway token, or first send a request to {next(iter(self.routes))} with your key."
        raise Refused(f"{model.name} is hosted by a different provider than your API key is for. {remedy}")

    def configure(self, config: GatewayConfig) -> None:
        """Change to other models and routes. Requests in progress are finished with the old ones.

        Raises `InvalidInput`, and then changes nothing.
        """
        keys = {name: key_of(model, f"models.{name}") for name, model in config.models.items()}
        routes: dict[str, RouteHandler] = {}
        bills: dict[str, Billing] = {}
        every: dict[str, Provider] = {}
        texts: dict[str, str | None] = {}
        providers: list[Provider] = []
        try:
            found = config.read_routes()
            unused = set(config.models).difference(*(route.models for route in found.values()))
            for name, route in found.items():
                known = {model: config.models[model] for model in [*route.models, *sorted(unused)]}
                unused.clear()  # the first route has the calls of models that are in none
                ledger = self._folder("ledger", config)
                bills[name] = Billing(
                    known, route.fingerprint(), ledger, config.ledger, rented_elsewhere=every, has_rent=self._has_rent
                )
                state, texts[name] = self._state(name, route)
                on_result = partial(_record_result, state)
                models = {m: Provider(m, known[m], keys[m], self.pools, bills[name], on_result) for m in known}
                every = models | every
                providers += models.values()
                judge = judge_for(route.judge, models)
                state.bill.price = known[route.expensive].price
                routes[name] = RouteHandler(state, models, self.clients, judge, bills[name].record)
        except InvalidInput:
            for bill in bills.values():
                bill.close()
            raise
        if self._sharing is not None:
            for name, served in routes.items():
                self._sharing.share(state_name(name), served.state, served.read_shared_state, texts[name])
                served.chance = partial(self._sharing.chance, state_name(name))
        self._providers, self._last_days = providers, deprecations.last_days(config.models)
        self._exchange_refusals()
        self.capacity.configure(config)
        before, self.routes, self.config, self._models = self.routes, routes, config, every
        old_bills, self._bills = self._bills, bills
        for name, served in before.items():
            self._retire(served, old_bills[name])

    def reconfigure(self, read: Callable[[], GatewayConfig]) -> None:
        """Change to the config that `read` returns.

        Only the first one may fail, with `InvalidInput`. After that the old routes stay, and the log and the live page give the
        reason.
        """
        try:
            self.configure(read())
            self.problem = None
        except InvalidInput as error:
            if not self.routes:
                raise
            self.problem = str(error)
            log.error("configuration rejected, the routes are unchanged: %s", error)

    def start(self) -> None:
        """Start writing ledgers and states. It is called with every request, since only then is there surely an event loop."""
        if self._writing is None:
            self.loop = asyncio.get_running_loop()
            self._writing = self.loop.create_task(self._write_for_ever())

    async def close(self) -> None:
        """Write all ledgers and states, and stop."""
        if self._writing is not None:
            self._writing.cancel()
        await asyncio.gather(*(route.shadow.close() for route in self.routes.values()), *self._leaving)
        for finish in self.before_close:
            finish()
        if self._sharing is not None:
            self._exchange_refusals()
            await self._sharing.close()
        for bill in self._bills.values():
            bill.close()
        self._has_rent.close()
        await self.pools.close()

    async def share(self) -> None:
        """Forget what is to be forgotten, store what the routes have learnt, and learn what other gateways have stored."""
        if self._sharing is None or self.config.folder is None:
            return
        folder, now = Path(self.config.folder), now_s()
        is_wanted = forget_wanted(folder, self.routes.values(), now)
        if self.config.ledger.keep_days is not None:
            states = {folder / state_name(name): route.state for name, route in self.routes.items()}
            delete_old(folder, states, self.config.ledger.keep_days, now)
        self._exchange_refusals()
        await self._sharing.exchange()
        for route in self.routes.values():
            route.shadow.sync_with_other_gateways()
        if is_wanted and not self._sharing.problem:
            (folder / FORGET).unlink(missing_ok=True)

    def _exchange_refusals(self) -> None:
        """Tell every model's dialect what its server has refused, anywhere."""
        for provider in self._providers:
            self._refusals.exchange(provider, now_s())

    async def _write_for_ever(self) -> None:
        if (folder := self._folder("ledger", self.config)) is not None:
            bills = {bill.fingerprint: bill for bill in self._bills.values()}
            for fingerprint, model in await asyncio.to_thread(lambda: list(left_behind(Path(folder)))):
                bills.get(fingerprint, next(iter(bills.values()))).record_orphaned_call(model)
        for number in range(1, 2**62):
            await asyncio.sleep(EVERY_S)
            for bill in self._bills.values():
                bill.flush()
            if number % round(SHARED_EVERY_S / EVERY_S) == 0:
                try:
                    await self.share()
                except Exception:  # the next second is another try, and requests go on
                    log.exception("cannot store the state of the routes")

    def shared[S: Shared](self, name: str, read: Callable[[str], S], new: S) -> S:
        """A state that all gateways share, from its text in the store; `new` without one. name: its file below the folder."""
        if self._sharing is None:
            return new
        text = self._sharing.stored_text(name)
        state = new
        try:
            state = new if text is None else read(text)
        except ValueError as error:
            log.error("%s cannot be read and is reset: %s", name, error)
        self._sharing.share(name, state, read, text)
        return state

    def _state(self, name: str, route: Route) -> tuple[RouteState, str | None]:
        """A route's state from before this change, or before a restart; and its text in the store."""
        text = None
        if name in self.routes:
            return load_configured_state(self.routes[name].state.dump(), route, now_s()), None
        if self._sharing is not None and (text := self._sharing.stored_text(state_name(name))) is not None:
            try:
                return load_configured_state(text, route, now_s()), text
            except ValueError as error:
                log.error("route %s is reset because its state cannot be read: %s", name, error)
        return RouteState(route, configured_s=now_s()), text

    def _retire(self, route: RouteHandler, bill: Billing) -> None:
        """Close a route's ledger once its last call has ended."""

        async def end() -> None:
            while route.is_busy or bill.is_busy:
                await asyncio.sleep(EVERY_S)
            await route.shadow.close()
            bill.close()

        task = asyncio.get_running_loop().create_task(end())
        self._leaving.add(task)
        task.add_done_callback(self._leaving.discard)

    @staticmethod
    def _folder(name: str, config: GatewayConfig) -> str | None:
        return None if config.folder is None else str(Path(config.folder) / name)


def _record_result(state: RouteState, model: str, failure: Failure | None) -> None:
    """Record whether a model of a route has answered; log it when it keeps failing, and when it answers again."""
    if (outage := state.record_result(model, failure, now_s())) is None:
        return
    if failure is None:
        log.warning("route %s: %s has recovered", state.route.name, model)
    else:
        log.error("route %s: %s", state.route.name, outage.sentence(model))


def _salt(folder: Path, store: Store) -> bytes:
    """The salt for hashing clients' keys, so that a client has the same name after a restart, and at all gateways."""
    own = migrations.unshared_salt(folder) or secrets.token_bytes(16)
    try:
        store.replace(SALT, None, store.copy(SALT) or own.hex())
        found = store.read(SALT)
    except Unavailable:
        found = store.copy(SALT)
    return bytes.fromhex(found) if found else own


def _sharing(config: GatewayConfig) -> Sharing | None:
    """The way to other gateways, where there is a folder."""
    if config.folder is None:
        return None
    folder = Path(config.folder)
    return Sharing(store_of(folder, config.redis, config.project_names), folder)


def state_name(route: str) -> str:
    """The file of a route's state, below the gateway's folder.

    Names of models may hold slashes and colons, and some disks take capital letters for small ones. So a hash keeps names apart
    that would be the same file.
    """
    readable = re.sub(r"[^A-Za-z0-9_.-]", "_", route)[:MAX_LETTERS]
    if readable != route.lower():
        readable += f"~{hashlib.sha256(route.encode()).hexdigest()[:8]}"
    return f"routes/{readable}.json"
