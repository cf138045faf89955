"""The interface of a protocol's adapter, and the adapter for chat completions, which changes nothing."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from coe.gateway.access.clients import Refused
from coe.gateway.exchange import Translation
from coe.io.llm.bodies import dumps

Json = Mapping[str, Any]


class Protocol:
    """Chat completions. Subclasses translate another protocol to and from them."""

    path = "/chat/completions"

    def as_chat(self, request: Json) -> dict[str, Any]:
        """A request as a chat completion, with any fields that are unknown here. Raises `Refused` where it has no such form."""
        assert isinstance(request, dict)
        return request

    def reason_against(self, request: Json, *, is_native: bool) -> str:  # noqa: ARG002
        """The reason that cheap models cannot serve a request, as the end of "the requests ..."; empty where they can.

        is_native: the expensive model gets it in this protocol.
        """
        return ""

    def translation(self, request: Json) -> Translation | None:  # noqa: ARG002
        """The translation of a chat completion into the response to a request."""
        return None


CHAT_COMPLETIONS = Protocol()


def untranslatable(what: object, param: str) -> Refused:
    """The error for a part of a request that chat completions do not have."""
    return Refused(f"{param}: {str(what)[:60]} has no equivalent in the Chat Completions API", 400, param=param)


def unknown_fields(value: Json, known: Collection[str]) -> dict[str, Any]:
    """The fields of an object that are set, and not among `known`."""
    return {key: each for key, each in value.items() if key not in known and each is not None}


def event(name: str, /, **fields: Any) -> bytes:
    """A server-sent event whose data repeat its name as `type`."""
    return b"event: %b\ndata: %b\n\n" % (name.encode(), dumps({"type": name, **fields}))
