"""Every way to run one language model: a type of machine, its cards or its share of one, and its speed there."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile

from coe.cost import accelerators, instance_types
from coe.cost.gpu_time import LEAST_CAPABILITY
from coe.cost.machines import current_offers, name_of
from coe.errors import InvalidInput, Problem
from coe.placement.servers.engine_settings import ServerCommand
from coe.placement.servers.model_size import GIB, ModelSize
from coe.placement.servers.queueing import Lengths, load_curve
from coe.placement.servers.speed import ServerSpeed, estimated, fitted
from coe.types import Offer
from coe.types.servers import USABLE_MEMORY, ServedModel, SpeedOrigin, TimedServer

CARDS = (1, 2, 4, 8)
SHARES = (0.5, 0.25)
_NO_FLOAT16 = re.compile(r"gemma-?[23](?![\dnb])|glm-?4(?![\d._v])|plamo-?2", re.IGNORECASE)
"""The types and names of the models in vLLM's `_FLOAT16_NOT_SUPPORTED_MODELS`."""


@dataclass(frozen=True, eq=False)
class OwnModel:
    """A model with all that is known of it before it is placed."""

    name: str
    entry: ServedModel
    command: ServerCommand
    lengths: Lengths
    size: ModelSize | None = None
    timed: tuple[TimedServer, ...] = ()

    @property
    def needed_tokens(self) -> int:
        """The tokens that its cache must hold at least."""
        context = self.command.context_tokens or (self.size.context_tokens if self.size else None)
        return context if context and self.command.reserves_context else self.lengths.longest_tokens


@dataclass(frozen=True)
class ServerOption:
    """One way to run one model."""

    model: OwnModel
    offer: Offer
    gpus: float
    speed: ServerSpeed | None = None
    """With its devices to itself; None where unknown."""
    timed: TimedServer | None = None
    time_share: float = 1.0
    """The part of its devices' time that it gets while its neighbours are busy."""
    error_factor: float = 1.0
    """The multiple of the estimated times that is assumed."""

    @property
    def origin(self) -> SpeedOrigin:
        """The source of its speed."""
        return self.timed.origin if self.timed else "estimated" if self.speed else "unknown"

    @property
    def key(self) -> tuple[str, str, int]:
        """`TimedServer.key` of its measurements. Those of a simulated card say nothing of a real one."""
        hardware = f"simulated-{self.offer.accelerator}" if self.offer.market == "simulated" else self.offer.accelerator
        return self.model.name, hardware, math.ceil(self.gpus) or self.model.entry.cpus

    @property
    def devices(self) -> float:
        """The cards that it occupies, or the vCPUs: at least those whose part of the memory holds its weights."""
        weights_gib = self.model.size.weight_bytes / GIB if self.model.size else 0.0
        return self.gpus or max(self.model.entry.cpus * self.time_share, weights_gib / self.offer.device_memory_gib)

    @property
    def in_words(self) -> str:
        """Its place: ``g6.xlarge``, ``2 cards of g6.12xlarge``."""
        return f"{self.gpus:g} GPUs of " * (self.gpus > 1) + self.offer.node_type

    @property
    def slowdown(self) -> float:
        """Its planned times as a multiple of those of `speed`."""
        return self.error_factor / self.time_share

    def off_by(self, factor: float) -> ServerOption:
        """The option where an estimate's times are that many times as long; measurements stay."""
        return replace(self, error_factor=factor) if self.origin == "estimated" else self

    def curve(self, quantile: float) -> Iterator[tuple[float, float]]:
        """Its `load_curve`; empty where its speed is unknown."""
        points = load_curve(self.speed, self.model.lengths, quantile) if self.speed else ()
        return ((rate / self.slowdown, latency_s * self.slowdown) for rate, latency_s in points)

    def carries_per_s(self, quantile: float, within_s: float) -> float:
        """The requests per second that one replica answers within that time."""
        return max(
            (rate for rate, _ in takewhile(lambda point: point[1] <= within_s, self.curve(quantile))), default=0.0
        )


def contradictions(where: str, entry: ServedModel, command: ServerCommand) -> Iterator[Problem]:
    """The places where a command would take other cards or more memory than its entry gives it."""
    gpus, share = entry.gpus, command.memory_share
    if share is not None and share > 1:
        yield Problem(
            where, "requests more than the memory of a whole GPU", f"{share:g}", "replace the value with {memory_share}"
        )
    elif gpus and share is not None and gpus < 1 and share >= gpus:
        rule = f"has {gpus:g} of a GPU, so its command must use a smaller share of the memory"
        yield Problem(where, rule, f"{share:g}", "replace the value with {memory_share}")
    elif gpus and gpus < 1 and share is None and not command.takes_share and command.engine in ("vllm", "sglang"):
        flag = "--gpu-memory-utilization" if command.engine == "vllm" else "--mem-fraction-static"
        setting = f"{flag} {{memory_share}}" if entry.serve else f"gpu_memory_utilization: {USABLE_MEMORY * gpus:g}"
        yield Problem(where, f"has {gpus:g} of a GPU, but would use nearly all of its memory", remedy=f"add {setting}")
    if gpus and command.cards not in (None, math.ceil(gpus)):
        rule = "must be the number of GPUs that the command uses"
        yield Problem(f"{where}.gpus", rule, f"{gpus:g}", f"write gpus: {command.cards}")
    is_told = command.cards or command.takes_cards or "--config" in (entry.serve or "")
    if gpus and gpus > 1 and command.engine == "vllm" and not is_told:
        remedy = "add --tensor-parallel-size {gpus}" if entry.serve else f"add tensor_parallel_size: {gpus:g}"
        yield Problem(where, f"has {gpus:g} GPUs, but would use only one", remedy=remedy)


def options_of(model: OwnModel, offers: Sequence[Offer], where: str) -> list[ServerOption]:
    """The ways in which the model fits on these machines. `InvalidInput` where there is none, with what would do."""
    allowed = _allowed(model, offers, where)
    has_cards = any(offer.accelerators_per_node for offer in allowed)
    found = [
        _option(model, offer, gpus) for offer in allowed for gpus in _sizes(model, offer) if _fits(model, offer, gpus)
    ]
    # beside cards, a processor is no fallback that anybody expects
    found = [each for each in found if each.gpus or each.timed or model.entry.gpus == 0 or not has_cards]
    if not found:
        raise InvalidInput(_fits_nowhere(model, allowed, where))
    return found


def _allowed(model: OwnModel, offers: Sequence[Offer], where: str) -> list[Offer]:
    """The machines to which the entry limits the model."""

    def has_name(offer: Offer, name: str) -> bool:
        names = {offer.node_type, name_of(offer), offer.accelerator, accelerators.ray_type(offer.accelerator)}
        return name in names or instance_types.matches(offer, name)

    offers = [offer for offer in offers if not offer.for_routers or model.entry.gpus == 0]
    wanted = model.entry.machines
    if card := model.command.accelerator:
        wanted = wanted or (known.name if (known := accelerators.find(card)) else card,)
    for name in wanted:
        if not any(has_name(offer, name) for offer in offers):
            remedy = f"add it to `machines`, or name one of: {', '.join(offer.node_type for offer in offers)}"
            raise InvalidInput(Problem(where, "must run on one of the project's instance types", name, remedy))
    return [offer for offer in offers if not wanted or any(has_name(offer, name) for name in wanted)]


def _sizes(model: OwnModel, offer: Offer) -> tuple[float, ...]:
    """The cards that a replica may have there: as stated, or all that the command can be told."""
    command = model.command
    stated = command.cards if model.entry.gpus is None else model.entry.gpus
    if stated is not None:
        return (stated,)
    if not offer.accelerators_per_node:
        return (0,)
    return (*(CARDS if command.takes_cards else (1,)), *(SHARES if command.takes_share and model.size else ()))


def _cache_tokens(model: OwnModel, offer: Offer, gpus: float) -> float:
    if model.size is None or not gpus:
        return math.inf
    share = model.command.memory_share or USABLE_MEMORY * min(gpus, 1)
    return model.size.cache_tokens(math.ceil(gpus), share * offer.accelerator_memory_gib)


def _unsupported(model: OwnModel, offer: Offer) -> str:
    """The reason why vLLM would not start on the offer's GPU; empty where none is known."""
    command, gpu = model.command, accelerators.find(offer.accelerator) if offer.accelerators_per_node else None
    if (
        command.engine != "vllm"
        or gpu is None
        or gpu.capability is None
        or gpu.capability >= LEAST_CAPABILITY["bfloat16"]
    ):
        return ""
    if command.dtype == "bfloat16":
        return f"{gpu.name} does not support bfloat16"
    kind = (model.size and model.size.model_type) or command.model or ""
    if command.dtype not in ("float32", "float") and _NO_FLOAT16.search(kind):
        return (
            f"{gpu.name} lacks bfloat16, and vLLM rejects float16 for this model (--dtype float32 doubles the memory)"
        )
    return ""


def _fits(model: OwnModel, offer: Offer, gpus: float) -> bool:
    if not gpus:
        return not offer.accelerators_per_node and ServerOption(model, offer, 0).devices <= offer.devices_per_node
    if _unsupported(model, offer):
        return False
    if model.command.cards is None and model.size and (model.size.heads or 0) % math.ceil(gpus):
        return False
    return gpus <= offer.accelerators_per_node and _cache_tokens(model, offer, gpus) >= model.needed_tokens


def _option(model: OwnModel, offer: Offer, gpus: float) -> ServerOption:
    option = ServerOption(model, offer, gpus, time_share=min(gpus or 1, 1))
    card = accelerators.find(offer.accelerator) if gpus and offer.market != "simulated" else None
    speed = estimated(model.size, card, math.ceil(gpus)) if card and model.size else None
    timed = next((each for each in model.timed if each.key == option.key), None)
    if timed is not None:
        speed = fitted(timed.runs, speed)
    if speed is not None:
        slots = min(speed.slots, model.command.slots)
        speed = replace(speed, slots=slots, cache_tokens=_cache_tokens(model, offer, gpus))
    return replace(option, speed=speed, timed=timed)


def shorter_context(model: OwnModel, offers: Sequence[Offer]) -> str:
    """Advice where the model misses some cards only because of a context that its requests do not need; else empty."""
    tokens = max(4096, 1 << model.lengths.longest_tokens.bit_length())
    short = replace(model, command=replace(model.command, context_tokens=tokens))
    gained = [
        offer.accelerator
        for offer in offers
        if any(_fits(short, offer, gpus) for gpus in _sizes(model, offer))
        and not any(_fits(model, offer, gpus) for gpus in _sizes(model, offer))
    ]
    return f"with --max-model-len {tokens} it fits on {', '.join(dict.fromkeys(gained))}" if gained else ""


def _fits_nowhere(model: OwnModel, offers: Sequence[Offer], where: str) -> Problem:
    """The refusal, with the cheapest listed machine that would do."""
    has = ", ".join(
        f"{o.node_type} ({o.accelerators_per_node} x {o.accelerator_memory_gib:.0f} GiB)"
        if o.accelerators_per_node
        else f"{o.node_type} (no GPU, {o.vcpus:g} vCPUs, {o.memory_gib:.0f} GiB)"
        for o in offers
    )
    rule = "fits on none of the instance types"
    if model.size is not None:
        cache_gib = model.needed_tokens * model.size.cache_bytes_per_token / GIB
        rule += f" with {model.size.weight_bytes / GIB:.1f} GiB of weights"
        rule += f" and {cache_gib:.1f} GiB for {model.needed_tokens:,} tokens"
    if reasons := dict.fromkeys(filter(None, (_unsupported(model, offer) for offer in offers))):
        rule += f": {'; '.join(reasons)}"
    providers = {offer.provider for offer in offers}
    listed = [offer for offer in current_offers() if offer.market == "on_demand"]
    listed.sort(key=lambda offer: (offer.provider not in providers, offer.usd_per_hour))
    stated = model.command.cards or (1 if model.entry.gpus is None else model.entry.gpus)
    sizes = (stated, *(cards for cards in CARDS if 0 < stated < cards))
    remedies = [shorter_context(model, offers)]
    if fitting := next(((o, gpus) for o in (*offers, *listed) for gpus in sizes if _fits(model, o, gpus)), None):
        offer, gpus = fitting
        how = "" if gpus == stated else f" with gpus: {gpus}" + " and --tensor-parallel-size {gpus}" * (gpus > 1)
        is_elsewhere = any(o.provider == offer.provider and o.region != offer.region for o in offers)
        price = "" if is_elsewhere and offer not in offers else f", ${offer.usd_per_hour:.2f} per hour"
        remedies.append(f"{name_of(offer).lstrip('/')} ({offer.accelerator}{price}) would fit{how}")
    return Problem(
        where,
        rule,
        has,
        "; or ".join(filter(None, remedies))
        or "no instance type in the price list is large enough: quantize the model",
    )
