"""The output of `coe check`: `verdict` assembles the `result` from the stages and the notes."""

from functools import partial
from typing import TYPE_CHECKING

from coe.utils.moved_modules import renamed

if not TYPE_CHECKING:  # a type checker would accept any misspelled name
    __getattr__ = partial(renamed, __name__)
