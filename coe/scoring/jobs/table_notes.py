"""What a job says about its table: the columns that it uses, and everything that it leaves out or changes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import compress, islice

from coe.errors import Problem
from coe.io.data.label_column import few
from coe.ledger.report.jobs import Estimate, JobBill
from coe.ledger.report.views.text import in_text
from coe.scoring.id_columns import FILE_COLUMN, is_formula, string_array
from coe.scoring.items import ItemSchema
from coe.scoring.jobs.table_sample import TableSample
from coe.scoring.result_file import ResultFile
from coe.scoring.source import TableSource

MAX_SHOWN_LINES = 5


@dataclass(frozen=True)
class TableNotes:
    """Sentences about a job's table."""

    remarks: tuple[str, ...]
    """How the columns are used. They precede the estimate."""
    warnings: tuple[str, ...]
    """What is left out, empty or changed. They precede the estimate, and are repeated in the bill."""

    @classmethod
    def collect(cls, source: TableSource, sample: TableSample, schema: ItemSchema, output: ResultFile) -> TableNotes:
        """Return the notes about a table whose sample has been read."""
        warnings = (
            *source.reader.notes,
            *_describe_malformed_lines(source, output),
            *sample.warnings(schema.features),
            *_describe_formulas(sample, schema.pool.classes, output),
        )
        return cls(tuple(_describe_columns(source, sample, schema)), warnings)

    def add_to(self, estimate: Estimate) -> Estimate:
        """Return an estimate whose text starts with the notes."""
        notes = [*self.remarks, *self.warnings]
        return replace(estimate, text=f"{in_text(notes, [])}\n\n{estimate.text}") if notes else estimate

    def add_to_bill(self, bill: JobBill) -> JobBill:
        """Return a bill with the warnings, and with all notes in its estimate."""
        estimate = None if bill.estimate is None else self.add_to(bill.estimate)
        return replace(bill, notes=(*self.warnings, *bill.notes), estimate=estimate)


def _describe_columns(source: TableSource, sample: TableSample, schema: ItemSchema) -> Iterator[str]:
    if len(schema.features) > 1 and schema.pool.is_array:
        yield f"The models get these columns, in this order: {few(schema.features)}."
    if sample.is_reordered:
        yield "The table's columns were put in the order of the models or of earlier jobs; --column sets another."

    if not sample.id_columns:
        others = [name for name in source.reader.columns if name not in schema.features]
        if len(source.reader.parts) > 1:
            others.append(f"{FILE_COLUMN} for the name of the part")
        examples = f", such as {few(others)}" if others else ""
        yield f"The output has no ID column, only `row`, the position in the table. --id copies a column{examples}."


def _describe_malformed_lines(source: TableSource, output: ResultFile) -> Iterator[str]:
    n_malformed = source.reader.n_malformed
    if n_malformed:
        yield f"Malformed lines that are skipped: {n_malformed:,}. The job lists them in {output.skipped_path}."
        for problem in islice(source.reader.malformed_lines(), MAX_SHOWN_LINES):
            yield str(Problem(problem.where, problem.rule, problem.found))


def _describe_formulas(sample: TableSample, classes: Sequence[str], output: ResultFile) -> Iterator[str]:
    if not output.escapes_formulas:
        return

    changed = [f"{column.n_formulas:,} values of '{column.name}'" for column in sample.copied if column.n_formulas]
    escaped_classes = compress(classes, is_formula(string_array(classes)).to_pylist())
    changed += [f"the answer '{name}'" for name in escaped_classes]
    if changed:
        yield (
            f"In {output.name}, an apostrophe precedes {' and '.join(changed)}, so that spreadsheets do not run them "
            "as formulas. To keep them unchanged, as a join needs, add --no-escape-formulas, and --overwrite if the "
            "file exists."
        )
