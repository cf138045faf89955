"""Streams of chat completions: however the network cuts them, what is passed on and what is read is the same."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.io.llm.streams import (
    ForwardedStream,
    as_openai_writes,
    as_stream,
    assembled,
    events_in,
    whole_events,
    with_plain_texts,
)

texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=120)
calls = st.builds(
    lambda number, name, arguments: {
        "id": f"call_{number}",
        "type": "function",
        "function": {"name": name, "arguments": arguments},
    },
    st.integers(0, 99),
    texts,
    texts,
)
messages = st.one_of(
    st.builds(lambda text: {"role": "assistant", "content": text}, texts),
    st.builds(
        lambda some: {"role": "assistant", "content": None, "tool_calls": some}, st.lists(calls, min_size=1, max_size=3)
    ),
)


def reply(message: dict[str, Any]) -> dict[str, Any]:
    return {
        "id": "chatcmpl-1",
        "object": "chat.completion",
        "created": 1,
        "model": "m",
        "choices": [{"index": 0, "message": message, "finish_reason": "stop"}],
        "usage": {"prompt_tokens": 3, "completion_tokens": 4, "total_tokens": 7},
    }


@given(messages)
def test_a_reply_that_was_streamed_is_the_same_reply(message: dict[str, Any]) -> None:
    stream = b"".join(as_stream(reply(message), with_usage=True))
    assert assembled(list(events_in(stream))) == reply(message)


@given(messages, st.lists(st.integers(0, 5000)), st.sampled_from([b"\n\n", b"\r\n\r\n"]))
def test_only_the_usage_is_left_out_however_a_stream_is_cut(
    message: dict[str, Any], cuts: list[int], end: bytes
) -> None:
    asked, unasked = (
        b"".join(as_stream(reply(message), with_usage=with_usage)).replace(b"\n\n", end) for with_usage in (True, False)
    )
    passed = ForwardedStream(hides_usage=True)
    edges = [0, *sorted(min(cut, len(asked)) for cut in cuts), len(asked)]
    out = b"".join(passed.feed(asked[a:b]) for a, b in pairwise(edges)) + passed.end()
    assert [{k: v for k, v in event.items() if k != "usage"} for event in events_in(out)] == list(events_in(unasked))
    assert out.rstrip().endswith(b"[DONE]")
    assert assembled(passed.events()) == reply(message)


def test_a_stream_that_was_cut_is_no_reply() -> None:
    chunks = list(
        as_stream(reply({"role": "assistant", "content": "long enough for several chunks " * 9}), with_usage=False)
    )
    assert assembled(list(events_in(b"".join(chunks[:4])))) is None


@pytest.mark.parametrize(
    "delta", [{"tool_calls": [{"index": 0, "function": None}]}, {"content": {"text": "42"}}, {"content": 42}]
)
def test_pieces_that_cannot_be_joined_are_no_reply(delta: dict[str, Any]) -> None:
    assert assembled([{"choices": [{"index": 0, "delta": delta, "finish_reason": "stop"}]}]) is None


THINKING = {"type": "thinking", "thinking": [{"type": "text", "text": "17 + 25"}]}
TEXT = {"type": "text", "text": "The answer is 42."}


@pytest.mark.parametrize(
    "pieces",
    [
        pytest.param([[THINKING], "The answer ", "is 42."], id="Mistral's stream"),
        pytest.param([[THINKING, TEXT]], id="Mistral's reply"),
        pytest.param(["<think>17 ", "+ 25</think>\n\n", "The answer is 42."], id="tags that the server leaves in"),
        pytest.param(["17 + 25</think>The answer is 42."], id="the first of them is in the prompt"),
    ],
)
def test_a_text_is_read_without_the_thinking_before_it(pieces: list[Any]) -> None:
    found = assembled([*(chunk(content=piece) for piece in pieces), chunk("stop")])
    assert found is not None
    assert found["choices"][0]["message"]["content"] == "The answer is 42."
    if len(pieces) == 1:
        assert with_plain_texts(reply({"content": pieces[0]})) == reply({"content": "The answer is 42."})


def chunk(finish: str | None = None, **delta: Any) -> dict[str, Any]:
    return {"id": "chatcmpl-1", "model": "m", "choices": [{"index": 0, "delta": delta, "finish_reason": finish}]}


def piece(id: str | None, name: str | None, arguments: str, **index: int | None) -> dict[str, Any]:
    return {**index, "id": id, "type": "function", "function": {"name": name, "arguments": arguments}}


@pytest.mark.parametrize(
    "pieces",
    [
        pytest.param([piece("a", "f", "{1}", index=0), piece("b", "f", "{2}", index=0)], id="Gemini's"),
        pytest.param([piece("a", "f", "{1}"), piece("b", "f", "{2}")], id="without an index"),
        pytest.param([piece("a", "f", "{1}", index=None), piece("b", "f", "{2}", index=None)], id="index null"),
        pytest.param(
            [
                piece("a", "f", "{", index=0),
                piece("a", None, "1}", index=0),  # vLLM repeats the id
                piece("b", "f", "{", index=1),
                piece("", None, "2}", index=1),
            ],
            id="in pieces",
        ),
    ],
)
def test_parallel_tool_calls_stay_apart(pieces: list[dict[str, Any]]) -> None:
    found = assembled([*(chunk(tool_calls=[each]) for each in pieces), chunk("tool_calls")])
    assert found is not None
    calls = found["choices"][0]["message"]["tool_calls"]
    assert [(call["id"], call["function"]) for call in calls] == [
        ("a", {"name": "f", "arguments": "{1}"}),
        ("b", {"name": "f", "arguments": "{2}"}),
    ]


def test_a_reply_has_the_names_of_its_first_chunk_that_has_any() -> None:
    """Azure begins with one about the prompt alone."""
    about_the_prompt = {"id": "", "model": "", "created": 0, "choices": [], "prompt_filter_results": [{}]}
    found = assembled([about_the_prompt, chunk(content="Hi"), chunk("stop")])
    assert found is not None
    assert (found["id"], found["model"]) == ("chatcmpl-1", "m")


@pytest.mark.parametrize("reason", [None, ""])
def test_a_stream_that_gives_no_reason_for_its_end_has_broken_off(reason: str | None) -> None:
    assert assembled([chunk(reason, content="The answer is 12")]) is None
    assert assembled([chunk(reason, content="The answer is 12"), chunk("length")]) is not None


def test_a_text_has_no_space_around_it_and_an_id_no_more_letters_than_openai_takes() -> None:
    call = {"id": "c" * 41, "type": "function", "function": {"name": "f", "arguments": "{}"}}
    message = as_openai_writes(reply({"content": "\n", "tool_calls": [call]}))["choices"][0]["message"]
    assert len(message["tool_calls"][0]["id"]) <= 40
    assert message["content"] is None
    assert as_openai_writes(reply({"content": " 28\n"}))["choices"][0]["message"]["content"] == "28"


def test_a_reply_of_any_server_is_written_as_openai_writes_it() -> None:
    call = {"function": {"name": "f", "arguments": "{}"}}
    bare = {"model": "m", "choices": [{"message": {"tool_calls": [call, {**call, "id": ""}]}, "finish_reason": "stop"}]}
    found = as_openai_writes(bare)
    (choice,) = found["choices"]
    one, other = choice["message"]["tool_calls"]
    assert one["type"] == "function"
    assert one["id"] != other["id"] != ""
    assert (choice["index"], choice["message"]["role"], choice["finish_reason"]) == (0, "assistant", "tool_calls")
    assert assembled(list(events_in(b"".join(as_stream(found, with_usage=False))))) is not None
    assert as_openai_writes(reply({"role": "assistant", "content": "Hi"})) == reply(
        {"role": "assistant", "content": "Hi"}
    )


@pytest.mark.parametrize("end", [b"\n", b"\r\n", b"\r"])
def test_events_are_read_as_their_specification_says_wherever_a_stream_is_cut(end: bytes) -> None:
    lines = [
        b'\xef\xbb\xbfdata:{"a":',
        b": a comment",
        b"data: 1}",
        b"",
        b"id: 7",
        b"event: error",
        b"data: overloaded",
        b"",
        b"",
    ]
    stream = end.join(lines)
    for cut in range(len(stream)):
        first, held = whole_events(stream[:cut])
        second, _ = whole_events(held + stream[cut:])
        assert [*events_in(first), *events_in(second)] == [{"a": 1}, {"error": "overloaded"}]


@pytest.mark.parametrize("damage", [b'data: {"choices": [{"del', b'data: {"error": {"message": "x"}}'])
def test_a_stream_with_a_damaged_event_or_an_error_is_no_reply(damage: bytes) -> None:
    first, *rest = as_stream(reply({"content": "Hi"}), with_usage=False)
    assert assembled(list(events_in(b"".join([first, damage, b"\n\n", *rest])))) is None


@pytest.mark.parametrize("text", ["Cut it at </think> here.", "Use `</think>`.", "Both <think> and</think> are tags."])
def test_a_tag_that_a_text_mentions_ends_no_thinking(text: str) -> None:
    assert with_plain_texts(reply({"content": text})) == reply({"content": text})


@pytest.mark.parametrize(("name", "is_kept"), [("call_1", True), ("call_0", False), ("functions.f:0", False)])
def test_the_id_of_a_tool_call_is_one_that_any_provider_takes_back(name: str, is_kept: bool) -> None:
    call = {"id": name, "function": {"name": "f", "arguments": "{}"}}
    written = as_openai_writes(reply({"tool_calls": [call, call]}), taken_ids={"call_0"})
    first, second = (each["id"] for each in written["choices"][0]["message"]["tool_calls"])
    assert (first == name) == is_kept
    assert second not in (first, name)
