"""A file with ``, Oslo`` never gives a model a category that it knows only in another spelling."""

import pytest

from coe.errors import InvalidInput
from coe.io.data.formats import read_rows
from coe.members.checks.missing_markers import refuse_unknown_spacing
from coe.members.shorthand import member_from
from coe.types import Pool


def probe(folder, module, known):
    lines = (f"{age}, {city}, {'ab'[age % 2]}\n" for age, city in enumerate(["Oslo"] * 6 + ["Lyon"] * 3))
    (folder / "d.csv").write_text("age, city, label\n" + "".join(lines))
    code = f"def predict(rows):\n    return ['a' if row['city'] == {known!r} else 'b' for row in rows]\n"
    (folder / f"{module}.py").write_text(code)

    rows = read_rows(folder / "d.csv")
    member = member_from("rules", f"{module}:predict", folder)
    pool = Pool(members=(member,), classes=("a", "b"), columns=rows.columns, input_shape=(1,), input_dtype="record")
    return refuse_unknown_spacing(member, pool, folder, rows.x)


@pytest.mark.parametrize("city", ["Oslo", "Lyon"])
def test_a_model_that_knows_the_category_only_without_the_space_is_refused(tmp_path, city):
    with pytest.raises(InvalidInput, match=f"knows the category '{city}' of 'city'.*remove the spaces"):
        probe(tmp_path, f"only_{city}", city)


@pytest.mark.parametrize(("module", "known"), [("with_spaces", " Oslo"), ("other_city", "Rome")])
def test_other_models_pass(tmp_path, module, known):
    assert probe(tmp_path, module, known) is None
