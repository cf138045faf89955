"""What a project of classifiers is made from: its labelled rows, its models, and the prices of its machines."""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterator
from contextlib import suppress
from datetime import date
from functools import cached_property, partial
from pathlib import Path

from coe.cost.hosted import listed_price, no_price, refuse_half_price
from coe.data.dataset import DataSet, content_hashes, read_data
from coe.data.label_column import quoted
from coe.data.labels import spelled
from coe.data.table_files import is_table
from coe.errors import CoeError, InvalidInput, Problem, gathered
from coe.members.code import fingerprint
from coe.members.own_classes import own_classes
from coe.members.shorthand import member_from
from coe.planner.candidates import HOSTED_RUNNER
from coe.profiling.quote import quotes
from coe.project.cache import digest, file_digest
from coe.project.classifiers import hub_models
from coe.project.classifiers.model_inputs import model_inputs, with_text_columns
from coe.project.file import FILE, Data, Promise
from coe.project.folder import ProjectFolder
from coe.project.offers import offers_of
from coe.storage import files
from coe.types import (
    BEST,
    ApiPrice,
    Plan,
    Pool,
    Prices,
)

CLASSES = "reference-classes.json"


class ProjectInputs(ProjectFolder):
    """The content of a `coe.yaml`, read and checked."""

    @cached_property
    def _rows(self) -> DataSet:
        """The rows of the file, without copies and without rows that a model was trained on, split for search and certificate."""
        wanted = self._data
        step = f"reading {wanted.file}"
        self.progress(step, 0, 1)
        read_by, inputs = model_inputs(self.file, wanted, self.folder, self.cache)
        found = read_data(
            self.folder / wanted.file,
            label=wanted.label,
            sample=wanted.sample,
            trained_on=[self.folder / name for name in wanted.trained_on],
            read_by=read_by,
            inputs=inputs,
            as_files=self._take_files(),
            group=wanted.group,
            needs_labels=not self.file.is_label_free,
        )
        self.progress(step, 1, 1)
        return found

    def _take_files(self) -> bool:
        """True where every model reads the files of pictures itself."""
        with suppress(CoeError):  # reported where the models are asked
            return hub_models.take_files([member_from(*named, self.folder) for named in self.file.models.items()])
        return False

    @cached_property
    def _own_pool(self) -> Pool:
        """The models of `coe.yaml`, with the classes and inputs of the data."""
        data, *members = gathered(
            lambda: self._rows,
            *(partial(member_from, name, form, self.folder) for name, form in self.file.models.items()),
        )
        assert data.found is not None
        pool = Pool(
            name=self.name,
            classes=("0", "1") if self.file.is_label_free else _label_names(data),
            input_shape=data.x.shape[1:],
            input_dtype="record"
            if data.columns
            else "text"
            if data.is_text
            else "picture"
            if data.is_picture
            else "float32",
            is_pixels=not data.is_picture and data.found.has_images,
            columns=data.columns,
            ignored_columns=data.found.other_columns if data.columns else (),
            members=tuple(with_text_columns(member, self._data, bool(data.columns)) for member in members),
        )
        if self.file.is_label_free:
            return pool.model_copy(update={"classes": self._classes_without_labels(pool)})
        return hub_models.with_further_classes(pool, self.folder, self.cache)

    def _classes_without_labels(self, pool: Pool) -> tuple[str, ...]:
        """The classes as `data` names them, or the reference model; where that only numbers them, as some labels name them."""
        if self._data.classes:
            return tuple(map(spelled, self._data.classes))
        member = pool.members[-1] if self.file.reference == BEST else pool.member(self.file.reference)

        def make(_why: str) -> list[str]:
            return list(own_classes(member, pool, self.folder, self._rows.x[:2]))

        inputs = {"model": fingerprint(member, self.folder)}
        own = tuple(
            self.cache.get(
                CLASSES, inputs, _read_json, make, lambda path, names: files.write_text(path, json.dumps(names))
            )
        )
        labels = self._rows.classes or ()
        classes = labels if all(map(str.isdecimal, own)) and len(labels) >= max(2, len(own)) else own
        if len(classes) < 2:
            raise InvalidInput(self._without_classes(member.name))
        return classes

    def _without_classes(self, model: str) -> Problem:
        rule = f"must list the classes, because the rows have no labels and {model} does not provide class names"
        remedy = f"write `data: {{file: {quoted(self._data.file)}, classes: [first, second]}}`, in the model's order"
        return Problem(f"{self._where}: data", rule, remedy=remedy)

    @cached_property
    def prices(self) -> Prices:
        """The prices of the available instance types and of the hosted models."""
        return self._machines.model_copy(update={"apis": tuple(self._hosted_prices())})

    @property
    def _machines(self) -> Prices:
        return offers_of(self.file, self._where)

    @property
    def _where(self) -> str:
        return str(self.folder / FILE)

    @property
    def _data(self) -> Data:
        if self.file.data is None:
            remedy = "specify a file of labeled rows that no model was trained on: `data: rows.csv`"
            raise InvalidInput(Problem(f"{self._where}: data", "is missing", remedy=remedy))
        return self.file.data

    @property
    def _promise(self) -> Promise:
        if self.file.promise is None:
            remedy = "add it: `promise: {accuracy: within 1% of best, p99: 200 ms, load: 100/s}`"
            raise InvalidInput(Problem(f"{self._where}: promise", "is missing", remedy=remedy))
        return self.file.promise

    @cached_property
    def _rows_fingerprint(self) -> str:
        """Fingerprint of the data's files and of the options for reading them; below a folder, the path holds the label."""
        contents = ((file_digest(p), *p.relative_to(path).parts) for path in self.data_files for p in _contents(path))
        found = self._rows.found
        unread = () if found is None else found.unread  # rows may be equal but for these columns
        if found is not None and found.has_images and is_table(self.folder / self._data.file):  # it may only name them
            unread = (*unread, *content_hashes(self._rows.x))
        return digest(self._data.fingerprint(), *itertools.chain.from_iterable(contents), *unread)

    def _hosted_prices(self) -> Iterator[ApiPrice]:
        """The price of every hosted model: the one beside it in the file, else that of the list in the package."""
        for name, form in self.file.models.items():
            member = self._own_pool.member(name)
            if member.runner != HOSTED_RUNNER:
                continue
            model = str(member.options["model"])
            own = (
                {key: value for key, value in form.items() if key.startswith("usd_")} if isinstance(form, dict) else {}
            )
            refuse_half_price(f"{self._where}: models.{name}", own)
            if own:
                given = {"model": model, "provider": "own", "source": FILE, "date": date.today().isoformat(), **own}
                yield files.validated(f"{self._where}: models.{name}", given, ApiPrice)
            elif (listed := listed_price(model, [str(member.options["base_url"])])) is not None:
                yield listed
            else:
                remedy = "add usd_per_million_prompt_tokens and usd_per_million_completion_tokens"
                raise InvalidInput(Problem(f"{self._where}: models.{name}", no_price(model), model, remedy))

    def _agree(self, pool: Pool, requests: int) -> None:
        """Ask the user to agree to the cost of these requests to each hosted model. `InvalidInput` where that is refused."""
        quoted = quotes(pool, self.folder, self.prices, self._rows.x, [requests], 0)
        if (usd := sum(quote.usd for quote in quoted)) == 0:
            return
        quotation = "\n".join(map(str, quoted))
        if self.go_on is None or not self.go_on(quotation):
            remedy = "approve them with `coe check --yes`, or record the answers once and import them"
            raise InvalidInput(Problem("", f"this would send real requests that cost about ${usd:.2f}", remedy=remedy))

    def _notes(self, plan: Plan) -> Iterator[str]:
        """Warnings for `coe check` about what the plan rests on. Each step adds its own to those of the steps before it."""
        del plan
        found = self._rows.found
        return (each.warning(self._data.file) for each in (() if found is None else found.repeated_ids))


def _label_names(data: DataSet) -> tuple[str, ...]:
    return data.classes or tuple(str(number) for number in range(int(data.y.max()) + 1))


def _read_json(path: Path) -> list[str]:
    return list(json.loads(files.read_text(path)))


def _contents(path: Path) -> list[Path]:
    """A file, or every file below a folder, in a fixed order."""
    if not path.exists():
        remedy = f"correct the path, which is relative to the folder of {FILE}"
        raise InvalidInput(Problem(str(path), "does not exist", remedy=remedy))
    return [path] if path.is_file() else sorted(p for p in path.rglob("*") if p.is_file())
