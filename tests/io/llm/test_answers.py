"""The answer in a reply: its accepted forms, and that a refusal never has one."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.io.llm.answers import as_number, as_short_text, as_words, boxed, read_choice, read_number, read_quantity

LETTERS = "ABCDEFGHIJ"
REFUSALS = (
    "I cannot tell.",
    "I'm sorry, but I can't help with that.",
    "A short note",
    "A or D",
    "I think that one would need to see the picture to say anything.",
    "There is no answer: a lawyer should look at it.",
    "The answer is I don't know.",
    "Answer: I cannot tell",
    "Answer: B is wrong, and so are the others",
    "The answer is a matter of taste.",
    "Answer: A/B testing would be needed",
    "The answer is either A or B",
    "The answer is (A) or (B).",
    "Vitamin C and vitamin D are both fine",
    "One could argue for B. Final answer: none of these",
    r"\boxed{\text{I cannot tell}}",
    "<think>Perhaps the answer is B",
    "A) depends on it, while B) does not",
    "",
)


@pytest.mark.parametrize("reply", REFUSALS)
def test_a_refusal_is_no_choice(reply: str) -> None:
    assert read_choice(reply, LETTERS) is None


@pytest.mark.parametrize(
    ("reply", "choice"),
    [
        ("C", "C"),
        (" (c). ", "C"),
        ("**I**", "I"),
        ("B) Paris", "B"),
        ("The answer is (C).", "C"),
        ("the answer is: b", "B"),
        ("The correct answer to this question is **A**.", "A"),
        ("The answer is A because the others are prime.", "A"),
        ("The answer is C, a metal.", "C"),
        ("**Final Answer:** D) 42", "D"),
        ("**Answer**: D", "D"),
        ("Answer:\n\nE", "E"),
        ("The correct option is F", "F"),
        ("#### A. First steps\nWe look at B.\n#### G", "G"),
        (r"So it is $\boxed{\text{(H)}}$", "H"),
        ("The answer is A. Wait, that is wrong. The answer is B.", "B"),
        ("The answer is (C). This answer is supported by the text.", "C"),
        ("<think>The answer is A? No.</think>The answer is J", "J"),
    ],
)
def test_a_choice_is_read_where_it_is_called_the_answer_or_is_the_whole_reply(reply: str, choice: str) -> None:
    assert read_choice(reply, LETTERS) == choice


def test_choices_may_be_names_and_the_longest_one_counts() -> None:
    colours = ("green", "dark green", "no")
    assert read_choice("Answer: Dark green.", colours) == "dark green"
    assert read_choice("Green!", colours) == "green"
    assert read_choice("The answer is no one's business", colours) is None
    assert read_choice("It is not green", colours) is None


@pytest.mark.parametrize(
    ("reply", "number"),
    [
        ("18", "18"),
        ("$1,234.50", "1234.5"),
        ("50%", "50"),
        ("She sells 9 eggs.\n#### 18", "18"),
        ("The answer is $18.00 per day, since she sells 9.", "18"),
        ("The answer is 5 because x=2 and y=3", "5"),
        ("Answer: 12 + 3 = 15 apples", "15"),
        (r"Thus \boxed{\frac{3}{4}}", "0.75"),
        (r"Thus $x = \boxed{1{,}000\text{ cm}}$.", "1000"),
        ("the answer is -7.", "-7"),
        ("The answer is −.5", "-0.5"),
        ("The answer is **18**.", "18"),
        ("**Answer: 18 eggs**", "18"),
        ("*18*", "18"),
        (r"\boxed{30^\circ}", "30"),
    ],
)
def test_a_number_is_read_where_it_is_called_the_answer_or_is_the_whole_reply(reply: str, number: str) -> None:
    assert read_number(reply) == number


@pytest.mark.parametrize(
    "reply",
    [
        *REFUSALS,
        "I cannot tell: there are 3 unknowns.",
        "3 unknowns remain",
        "The answer is 3 or 4",
        "The answer is 42 million",
        "The answer is 10:30",
        "The answer is 3 * 10^5",
        "#### 1. Count the eggs",
        "Answer: unclear, since x = 3",
        "The answer is 5 May 1990.",
        "The answer is 2**3",
        "The answer is 5 bn",
        r"\boxed{2\sqrt{3}}",
        r"\boxed{1\frac{1}{2}}",
        r"\boxed{3x + 1}",
        r"\boxed{3 < x}",
        r"\boxed{10_{2}}",
    ],
)
def test_a_number_that_only_occurs_is_no_answer(reply: str) -> None:
    assert read_number(reply) is None


@pytest.mark.parametrize(
    ("reply", "quantity"),
    [
        ("The answer is 3 days.", "3 day"),
        ("The answer is **3** hrs, as it began at 9", "3 hour"),
        ("Answer: 7 a.m.", "7 am"),
        (r"\boxed{5 \, \text{cm}}", "5 cm"),
        ("$1,200$ square metres", "1200 square m"),
        ("\\boxed{5x}", "5 x"),
        ("The answer is 18 eggs", "18"),
        ("The answer is 18 in total", "18"),
        ("Answer: 18\nHours worked: 3 a day", "18"),
    ],
)
def test_a_unit_of_measure_is_part_of_a_quantity_and_what_is_counted_is_not(reply: str, quantity: str) -> None:
    assert read_quantity(reply) == quantity


def test_a_list_of_options_is_no_choice() -> None:
    assert read_choice("Answer:\nA) Paris\nC) Rome", LETTERS) is None
    assert read_choice("Answer: A) Paris\nIt is the capital.", LETTERS) == "A"


def test_short_texts_are_equal_but_for_case_a_first_article_and_what_stands_around() -> None:
    assert as_short_text("The Eiffel  Tower.") == as_short_text("*eiffel tower*") == "eiffel tower"
    different = (
        "-5",
        "5",
        ".5",
        "B+",
        "B-",
        "C++",
        "C#",
        "👍",
        "👎",
        "न",
        "ना",
        "vitamin",
        "Vitamin A",
        "a",
        "1.5",
        "1 5",
    )
    assert len({as_short_text(text) for text in different}) == len(different)
    assert as_short_text(" ... ") is None


@pytest.mark.slow
@given(st.text(max_size=60), st.sampled_from(LETTERS), st.integers(-(10**9), 10**9))
def test_whatever_is_said_before_the_last_marker_decides(before: str, letter: str, number: int) -> None:
    reasoning = before.replace("<think>", "")
    assert read_choice(f"{reasoning}\nThe answer is ({letter}).", LETTERS) == letter
    assert read_number(f"{reasoning}\n#### {number:,}") == str(number)


def test_equal_numbers_are_equal_texts() -> None:
    assert [as_number(t) for t in ("$1,234.0", "3/4", "18.0", "x")] == ["1234", "0.75", "18", "x"]
    assert as_words("The White-House!") == "white house"


def test_braces_in_a_box_are_balanced() -> None:
    assert boxed(r"thus \boxed{\frac{1}{2}} and \boxed{x_{1}}") == "x_{1}"
