"""The time that readers of prompts and replies take: it grows with the text, never with its square."""

from __future__ import annotations

import random
import time
from collections.abc import Callable

import pytest

from coe.gateway.routes.comparable import comparison_of
from coe.io.llm.answers import read_choice, read_quantity

pytestmark = pytest.mark.slow

PIECES = (
    *(
        "\n",
        " ",
        '"',
        "1",
        "1,234 ",
        "(",
        "{",
        "}",
        "[",
        "\\",
        "*",
        "_",
        "$",
        "=",
        "^",
        "°",
        "-",
        "<think>",
        "</think>",
        "A) ",
    ),
    *(
        "answer is ",
        "answer is 1 ^",
        "answer to ",
        "answer ",
        "answer: ",
        "answer is A or ",
        "####",
        "\n#### 1",
        "\\boxed{",
    ),
    *("\\text{", "\\frac{1}", "only a ", "number ", "letter ", "\nA) "),
)
SHORT, LONG, HUGE = 4_000, 16_000, 10_000_000
NOISE_S = 1.0
"""Processor time that a busy machine may add; twenty thousand blank lines took 20 s with a pattern that ran over line ends."""


def read_prompt(text: str) -> object:
    return comparison_of({"model": "dear", "messages": [{"role": "user", "content": text}]})


def read_one_of_four(text: str) -> object:
    return read_choice(text, "ABCD")


def seconds(read: Callable[[str], object], text: str) -> float:
    """Processor time of one reading."""
    began_s = time.thread_time()
    read(text)
    return time.thread_time() - began_s


@pytest.mark.parametrize("read", [read_prompt, read_quantity, read_one_of_four])
def test_time_grows_with_the_text_and_not_with_its_square(read: Callable[[str], object]) -> None:
    chance = random.Random(7)
    shapes = [(piece,) for piece in PIECES] + [tuple(chance.choices(PIECES, k=2)) for _ in range(30)]
    for shape in shapes:
        short, long = ("".join(piece * (size // len(piece) // len(shape)) for piece in shape) for size in (SHORT, LONG))
        assert seconds(read, long) <= 8 * max(seconds(read, short) for _ in range(2)) + NOISE_S, shape


@pytest.mark.parametrize("read", [read_prompt, read_quantity, read_one_of_four])
@pytest.mark.parametrize("piece", ["\n", '"', "1", "[", "\\", "answer is "])
def test_ten_million_characters_take_little_more_than_their_ends(read: Callable[[str], object], piece: str) -> None:
    few, many = (piece * (size // len(piece)) for size in (2 * LONG, HUGE))
    assert seconds(read, many) <= 2 * max(seconds(read, few) for _ in range(2)) + NOISE_S
