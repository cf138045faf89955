"""The choice of the students that a project trains, from its reference model's cost, its labels and its GPUs.

A student's CPU and GPU versions use the same classifier on their embeddings, so one sequence of tests certifies both.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import cached_property, partial
from statistics import fmean
from typing import Any

from numpy.typing import NDArray

from coe.cost import accelerators
from coe.cost.model import usd_per_busy_s
from coe.cost.tokens import calls_usd
from coe.errors import InvalidInput, Problem
from coe.io.storage.parsing import flow_yaml
from coe.io.storage.versioned import read_number, write_number
from coe.members.base import as_inputs, make_runner
from coe.members.code import fingerprint
from coe.members.devices.assignment import CPU, placed_on
from coe.members.devices.local_hardware import listed_gpus
from coe.members.profiling.estimate import is_cpu_only, one_thread
from coe.members.profiling.stopwatch import time_call
from coe.members.profiling.timing_sample import representative, sample_fingerprint
from coe.members.students.derived import Float16, family_of
from coe.members.students.pretrained import CHARACTERS_PER_TOKEN
from coe.members.students.recipe import PretrainedRecipe, Recipe
from coe.members.students.sentence_encoder import KernelHead, SentenceEncoder
from coe.members.students.training import RECORD, applicable_recipes, recipes_for
from coe.project.file import CORE
from coe.project.folder import ProjectFolder, location
from coe.project.keys.timings_key import imported_profiles, stated_timings, timing_keys
from coe.project.stages.inputs import Inputs
from coe.project.stages.pricing import Pricing
from coe.types import Member
from coe.types.pool import FROM_LABELS, STUDENT, STUDENTS

REFERENCE_TIME_FILE = "reference-time.txt"
MAX_COST_SHARE = 0.2
"""An encoder is tried if it needs at most this share of the reference model's time. Every query pays for it."""
GPU_SPEEDUP = 200.0
"""About how much faster the encoders are on a GPU than on one core."""
TIMED_ROWS = 8
REPLY_TOKENS = 5


@dataclass(frozen=True)
class StudentChoice:
    """The recipes for one project and its teacher."""

    project: ProjectFolder
    inputs: Inputs
    pricing: Pricing
    teacher: Member

    @cached_property
    def basic(self) -> list[Recipe]:
        """The recipes that `students` names, or else those that every reference model of this kind gets."""
        file = self.project.file
        recipes = recipes_for(self.teacher, self.inputs.pool, file.recipes)

        from_labels = [name for name in file.recipes if name.endswith(FROM_LABELS)]
        if from_labels and file.is_label_free:
            rule = "must not learn the true labels under `differs`, where correcting the reference counts as a loss"
            remedy = f"write `students: {flow_yaml([recipe.name for recipe in recipes])}`"
            raise InvalidInput(Problem(location(self.project, "students"), rule, from_labels[0], remedy))
        return recipes

    @cached_property
    def recipes(self) -> list[Recipe]:
        """The basic recipes, the encoders that can pay, and the useful variants of both."""
        applicable = applicable_recipes(self.teacher, self.inputs.pool)
        bases = [base for base in applicable if base in self.basic or self._is_useful_encoder(base)]

        recipes = []
        for base in bases:
            if not self._is_superseded(base, bases):
                recipes += [base, *filter(self._is_useful_variant, family_of(base)[1:])]
        return recipes

    def is_named(self, recipe: Recipe) -> bool:
        """Return whether `coe.yaml` names a recipe's student, or one that is derived from it."""
        file = self.project.file
        names = [*file.placement, *(name for tier in file.cascade for name in tier.ask)]
        names += [name for name, _ in timing_keys(self.project)]
        return recipe.name in file.recipes or any(name.startswith(STUDENT + recipe.name) for name in names)

    def _is_required(self, recipe: Recipe) -> bool:
        """Return whether a student is named or stored. Dropping a stored one would start a new search."""
        return self.is_named(recipe) or (self.project.folder / STUDENTS / recipe.name / RECORD).exists()

    def _is_useful_encoder(self, recipe: Recipe) -> bool:
        file = self.project.file
        if not isinstance(recipe, PretrainedRecipe) or file.recipes:
            return False
        if self._is_required(recipe):
            return True

        # As the only student, it would take half of the rows from the certificates of the user's own cheap models.
        if file.cascade or (len(file.models) > 1 and not self.basic):
            return False
        if recipe.is_large:
            return self._can_pay(recipe)
        return self._is_fast_enough(recipe, self._reference_row_s)

    def _is_superseded(self, recipe: Recipe, others: Sequence[Recipe]) -> bool:
        """Return whether a recipe is MiniLM's linear head, without probabilities to learn, beside its kernel head."""
        has_only_answers = self.teacher.logged == "answers" or self.teacher.traits.is_chat
        has_kernel = any(other.name == KernelHead.name for other in others)
        is_weaker = recipe.name == SentenceEncoder.name and has_only_answers and has_kernel
        return is_weaker and not self._is_required(recipe)

    def _can_pay(self, recipe: PretrainedRecipe) -> bool:
        """Return whether a large encoder costs a small part of a call to the reference model.

        The load has no say, since a change of it must not start a new search.
        """
        traits = self.teacher.traits
        if traits.is_api:
            row_usd = recipe.encoder.estimate_row_s(self._timed_rows) * self._core_second_usd()
            return row_usd <= MAX_COST_SHARE * self._reference_fee_usd()

        # A language model's server always costs far more. An application is timed later, and may be fast.
        if traits.is_remote and not self._given_row_s():
            return traits.is_server or any(map(accelerators.has_datasheet_rates, self._gpus))
        return self._is_fast_enough(recipe, self._timed_row_s)

    def _is_fast_enough(self, recipe: PretrainedRecipe, reference_row_s: float) -> bool:
        return recipe.encoder.estimate_row_s(self._timed_rows) <= MAX_COST_SHARE * reference_row_s

    def _is_useful_variant(self, recipe: Recipe) -> bool:
        file = self.project.file
        if not recipe.applies(self.teacher, self.inputs.pool) or (recipe.reads_labels and file.is_label_free):
            return False
        if self._is_required(recipe):
            return True
        if file.cascade or self._is_left_out(recipe.original if isinstance(recipe, Float16) else recipe):
            return False
        return not isinstance(recipe, Float16) or any(map(accelerators.has_datasheet_rates, self._gpus))

    def _is_left_out(self, recipe: Recipe) -> bool:
        """Return whether `students` lists its recipes without this student of the true labels.

        A required gain gets it anyway, because a student of the reference's answers would hardly ever achieve one.
        """
        file = self.project.file
        needs_gain = file.promise is not None and file.promise.accuracy.max_loss < 0
        return bool(file.recipes) and recipe.reads_labels and not needs_gain and not self._is_required(recipe)

    # --- The cost of the reference model ------------------------------------------------------------------------------

    @cached_property
    def _gpus(self) -> set[str]:
        return self.pricing.hardware.real_gpus

    @cached_property
    def _timed_rows(self) -> NDArray[Any]:
        return representative(self.inputs.rows.x, TIMED_ROWS)

    @cached_property
    def _reference_row_s(self) -> float:
        """The reference model's time for a row, as seconds of one core. A remote or logged one counts as expensive."""
        if self.teacher.traits.is_remote or self.teacher.logged:
            return math.inf
        return self._timed_row_s

    def _reference_fee_usd(self) -> float:
        """Estimate the price of one call to a hosted reference model. This needs no API key."""
        options = self.teacher.options
        template = f"{options.get('system', '')}{options.get('prompt', '')}"
        instructions = template.replace("{classes}", ", ".join(self.inputs.pool.classes))
        characters = len(instructions) + fmean(map(len, self._timed_rows[:, 0].tolist()))

        price = self.pricing.prices.api(str(options["model"]))
        return float(calls_usd(price, (characters / CHARACTERS_PER_TOKEN, REPLY_TOKENS)))

    def _core_second_usd(self) -> float:
        """Return the lowest price of the work that one core does in a second, on any instance type at full load."""
        prices_usd = []
        for offer in self.pricing.prices.offers:
            speedup = GPU_SPEEDUP if offer.accelerator in self._gpus else 1.0
            prices_usd.append(usd_per_busy_s(offer, share=1.0) / speedup)
        return min(prices_usd)

    @cached_property
    def _timed_row_s(self) -> float:
        """The reference model's stated or measured time for a row, as seconds of one core."""
        if given_s := self._given_row_s():
            return min(given_s)

        return self.project.cache.get(
            REFERENCE_TIME_FILE,
            {"model": fingerprint(self.teacher, self.project.folder), "rows": sample_fingerprint(self._timed_rows)},
            compute=self._measure_row_s,
            read=read_number,
            write=write_number,
            survives_upgrade=True,
        )

    def _given_row_s(self) -> list[float]:
        """Return the times that `timings` gives for the listed hardware, at every batch size."""
        timings = stated_timings(self.project.file)
        for profile in imported_profiles(self.project):
            timings[profile.member, profile.accelerator] = {t.batch_size: t.latency_p50_s for t in profile.timings}

        row_s = []
        for (model, key), seconds in timings.items():
            accelerator = CORE if key == CORE else self.pricing.hardware.resolve(key)
            if model == self.teacher.name and accelerator is not None:
                speedup = GPU_SPEEDUP if accelerator in self._gpus else 1.0
                row_s += [speedup * batch_s / size for size, batch_s in seconds.items()]
        return row_s

    def _measure_row_s(self) -> float:
        folder = self.project.folder
        rows = as_inputs(self._timed_rows, self.inputs.pool)
        with placed_on(CPU), closing(make_runner(self.teacher, self.inputs.pool, folder)) as runner, one_thread():
            if self.teacher.logged and runner.inner.is_too_large():
                return math.inf

            runner.load()
            runner.ask(rows[:1])  # loads what the model loads lazily
            row_s = time_call(partial(runner.ask, rows)).total_s / len(rows)

        # A function chooses its own device.
        is_opaque = not self.teacher.traits.uses_gpu and not is_cpu_only(self.teacher, folder)
        return GPU_SPEEDUP * row_s if is_opaque and listed_gpus() else row_s
