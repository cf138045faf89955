"""The comparison of two language models' answers: which ones are equal."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.gateway.routes.answers import TEXT_ONLY, Comparison, is_whole
from coe.gateway.routes.comparable import comparison_of
from coe.types import ABSTAINED, MISSING_VOTE

SCALARS = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text()
VALUES = st.recursive(
    SCALARS, lambda v: st.lists(v, max_size=3) | st.dictionaries(st.text(), v, max_size=3), max_leaves=6
)
OBJECTS = st.dictionaries(st.text(min_size=1), VALUES, max_size=3)


def reply(
    content: str | None = None, *calls: tuple[str, Any], finish: str | None = "stop", refusal: str | None = None
) -> dict[str, Any]:
    """A chat completion; arguments of calls as JSON text, or as what it is of."""
    made = [
        {
            "type": "function",
            "id": f"call_{i}",
            "function": {"name": name, "arguments": a if isinstance(a, str) else json.dumps(a)},
        }
        for i, (name, a) in enumerate(calls)
    ]
    message = {"role": "assistant", "content": content, "refusal": refusal} | ({"tool_calls": made} if made else {})
    return {"model": "some-model-1", "choices": [{"index": 0, "finish_reason": finish, "message": message}]}


def request(text: str = "Hello", **fields: Any) -> dict[str, Any]:
    return {"model": "dear", "messages": [{"role": "user", "content": text}], **fields}


def tools(**parameters: dict[str, Any]) -> list[dict[str, Any]]:
    return [{"type": "function", "function": {"name": name, "parameters": p}} for name, p in parameters.items()]


def comparison(**fields: Any) -> Comparison:
    found = comparison_of(request(**fields))
    assert found is not None
    return found


def as_others_write_it(value: Any) -> Any:
    """The same JSON value with keys turned round and whole numbers as floats, where a float holds them."""
    if isinstance(value, dict):
        return {key: as_others_write_it(value[key]) for key in reversed(value)}
    if isinstance(value, list):
        return [as_others_write_it(v) for v in value]
    return float(value) if type(value) is int and abs(value) < 2**53 else value


@given(OBJECTS)
def test_order_of_keys_spaces_and_whole_floats_do_not_matter(arguments: dict[str, Any]) -> None:
    calls = comparison(tools=tools(f={}))
    one, other = reply(None, ("f", arguments)), reply(None, ("f", json.dumps(as_others_write_it(arguments), indent=2)))
    assert calls.groups([one, other]).tolist() == [0, 0]


@given(OBJECTS, OBJECTS)
def test_answers_are_equal_only_where_the_values_are(a: dict[str, Any], b: dict[str, Any]) -> None:
    """Against a comparison that knows nothing of spellings; 1 and True are equal in Python and not in JSON."""

    def value(v: Any) -> Any:
        if isinstance(v, dict):
            return {key: value(inner) for key, inner in v.items()}
        return [value(inner) for inner in v] if isinstance(v, list) else (isinstance(v, bool), v)

    one, other = comparison(response_format={"type": "json_object"}).groups([reply(json.dumps(v)) for v in (a, b)])
    assert (one == other) == (value(a) == value(b))


@given(OBJECTS, st.data())
def test_a_default_left_out_is_the_default_written_out(defaults: dict[str, Any], data: st.DataObject) -> None:
    schema = {"type": "object", "properties": {name: {"default": value} for name, value in defaults.items()}}
    written = {name: value for name, value in defaults.items() if data.draw(st.booleans())}
    one, other = comparison(tools=tools(f=schema)).groups([reply(None, ("f", defaults)), reply(None, ("f", written))])
    assert one == other == 0


def test_defaults_are_found_behind_references_and_within_optional_objects() -> None:
    unit = {"type": "object", "properties": {"unit": {"type": "string", "default": "m"}}}
    schema = {"$defs": {"U": unit}, "properties": {"size": {"anyOf": [{"$ref": "#/$defs/U"}, {"type": "null"}]}}}
    wanted = {"type": "json_schema", "json_schema": {"name": "s", "schema": schema}}
    replies = [reply('{"size": {}}'), reply('{"size": {"unit": "m"}}'), reply('{"size": null}')]
    assert comparison(response_format=wanted).groups(replies).tolist() == [0, 0, 1]


def test_calls_made_side_by_side_have_no_order() -> None:
    calls = comparison(tools=tools(f={}, g={}))
    replies = [reply(None, ("f", {"a": 1}), ("g", {})), reply(None, ("g", ""), ("f", {"a": 1})), reply(None, ("g", {}))]
    assert calls.groups(replies).tolist() == [0, 0, 1]


PRICE = {"type": "object", "properties": {"usd": {"type": "number"}}, "required": ["usd"]}


@pytest.mark.parametrize(
    "silent",
    [
        pytest.param(reply(None), id="empty"),
        pytest.param(reply("I can't help with that.", refusal="I can't help with that."), id="refusal"),
        pytest.param(reply(None, ("f", {"usd": 1}), finish="length"), id="cut off"),
        pytest.param(reply(None, ("f", {"usd": 1}), finish="content_filter"), id="filtered"),
        pytest.param(reply(None, ("f", '{"usd": 1')), id="broken JSON"),
        pytest.param(reply(None, ("f", '{"usd": NaN}')), id="not JSON"),
        pytest.param(reply(None, ("f", {"usd": "one"})), id="breaks the schema"),
        pytest.param(reply(None, ("delete_all", {})), id="a tool that was not offered"),
        pytest.param({"error": "overloaded"}, id="no chat completion"),
        pytest.param(reply(None, ("f", '{"usd": 1, "x": ' + "[" * 99_999)), id="nested without end"),
    ],
)
def test_what_holds_no_answer_abstains_and_agrees_with_nobody(silent: dict[str, Any]) -> None:
    replies = [silent, silent, None, reply(None, ("f", {"usd": 1}))]
    assert comparison(tools=tools(f=PRICE)).groups(replies).tolist() == [ABSTAINED, ABSTAINED, MISSING_VOTE, 0]


@pytest.mark.parametrize(
    ("reason", "is_answer"),
    [
        *((reason, True) for reason in ("stop", "tool_calls", "function_call", None)),
        # as Together, Text Generation Inference, Anthropic's, Gemini's and Cohere's models say it behind other gateways
        *(
            (reason, True)
            for reason in ("eos", "eos_token", "stop_sequence", "end_turn", "STOP", "COMPLETE", "tool-calls")
        ),
        *((reason, False) for reason in ("length", "content_filter", "max_tokens", "MAX_TOKENS", "model_length")),
        *(
            (reason, False)
            for reason in ("abort", "error", "SAFETY", "insufficient_system_resource", "", "of tomorrow", 2)
        ),
    ],
)
def test_half_a_reply_is_no_answer_whatever_its_server_calls_that(reason: Any, is_answer: bool) -> None:
    said = reply("The answer is 12", finish=reason)
    assert is_whole(said) == is_answer
    number = comparison_of(request("6 x 213? End with: The answer is N."))
    assert number is not None
    assert number.groups([said]).tolist() == [0 if is_answer else ABSTAINED]


def test_fields_of_free_text_can_be_left_out() -> None:
    form = request(response_format={"type": "json_object"})
    replies = [reply('{"kind": "bill", "note": "Paid."}'), reply('{"kind": "bill", "note": "It is paid"}')]
    strict, lenient = comparison_of(form), comparison_of(form, ignore=["note"])
    assert strict is not None
    assert lenient is not None
    assert strict.groups(replies).tolist() == [0, 1]
    assert lenient.groups(replies).tolist() == [0, 0]


def test_that_no_tool_fits_is_an_answer_only_where_the_text_does_not_matter_or_is_judged() -> None:
    form, replies = request(tools=tools(f={})), [reply("Nothing fits."), reply("I have no tool for that.")]
    strict, lenient = comparison_of(form), comparison_of(form, ignore=["content"])
    assert strict is not None
    assert lenient is not None
    assert strict.groups(replies).tolist() == [TEXT_ONLY, TEXT_ONLY]
    assert lenient.groups(replies).tolist() == [0, 0]


@pytest.mark.parametrize(
    ("form", "kind"),
    [
        pytest.param(request("Write a poem"), "short text", id="prose"),
        pytest.param(request("What is 2+2? End with: the answer is N."), "number", id="number"),
        pytest.param(request("Which?\nA) red\nB) blue\nReply with the letter."), "choice", id="choice"),
        pytest.param(request(response_format={"type": "json_object"}), "json", id="json"),
        pytest.param(request(tools=tools(f={})), "tool_calls", id="tools"),
        pytest.param(request(tools=tools(f={}), tool_choice="none"), "short text", id="tools that may not be called"),
        pytest.param(request(tools=tools(f={}), n=2), None, id="two replies"),
        pytest.param(request(tools=tools(f={}), logprobs=True), None, id="logprobs"),
        pytest.param(request(tools=tools(f={}), of_tomorrow=1), None, id="a field that nobody knows yet"),
        pytest.param(request(tools=[{"type": "custom", "custom": {}}]), None, id="tools of another type"),
        pytest.param({"messages": [{"role": "user", "content": [{"type": "image_url"}]}]}, None, id="image"),
        pytest.param({"messages": "Hello"}, None, id="no messages"),
    ],
)
def test_the_request_says_what_can_be_compared(form: dict[str, Any], kind: str | None) -> None:
    found = comparison_of(form)
    assert (found.kind if found else None) == kind


@pytest.mark.parametrize(
    "text",
    [
        "\\BOXED{}",
        "after ####",
        "Final Answer:",
        "the numerical ANSWER",
        "the an\u017fwer is",
        "Just a single whole number",
    ],
)
def test_every_usual_way_to_ask_for_a_number_is_found_within_a_long_prompt(text: str) -> None:
    prose = "Tell me about the sea. " * 40
    assert comparison(text=f"{prose}{text} {prose}").kind == "number"
    assert comparison(text=prose).kind == "short text"


def test_labels_of_a_route_are_read_from_its_texts() -> None:
    labels = comparison_of(request("Classify: my card was charged twice"), answers=["billing", "technical"])
    assert labels is not None
    assert labels.groups([reply("Billing."), reply("billing"), reply("technical"), reply("Hm")]).tolist() == [
        0,
        0,
        1,
        -2,
    ]


def first_line(request: dict[str, Any], text: str) -> str | None:
    assert request["messages"]
    return None if text.startswith("Sorry") else text.splitlines()[0]


def test_a_function_of_the_users_finds_the_answer_and_may_fail() -> None:
    own = comparison_of(request("Name a title"), answers="tests.gateway.routes.test_route_answers:first_line")
    assert own is not None
    replies = [reply("Emma\nby Austen"), reply("Emma"), reply("Sorry, no"), reply("\n")]
    assert own.groups(replies).tolist() == [0, 0, ABSTAINED, ABSTAINED]
    broken = comparison_of(request("Name a title"), answers="json:loads")
    assert broken is not None
    assert broken.groups(replies[:1]).tolist() == [ABSTAINED]


def test_short_texts_are_equal_without_regard_to_case_articles_and_punctuation() -> None:
    short = comparison_of(request("Who wrote it?"), answers="short text")
    assert short is not None
    replies = [
        reply("The Brontë sisters."),
        reply("brontë sisters"),
        reply("Anne Brontë"),
        reply("It is hard to say. " * 9),
    ]
    assert short.groups(replies).tolist() == [0, 0, 1, ABSTAINED]
