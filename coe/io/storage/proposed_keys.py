"""Keys of `coe.yaml` as the parts of a `Remedy`. Code that knows the project completes them with the user's keys."""

from __future__ import annotations

from coe.io.storage.parsing import flow_yaml


class Keys:
    """Keys with their values. They are printed as YAML in backticks."""

    def __init__(self, /, **values: object) -> None:
        self.values = values

    def __str__(self) -> str:
        return f"`{flow_yaml(self.values)[1:-1]}`"


class ModelKeys(Keys):
    """Keys to add to the entry of the model that has the problem."""


class DataKeys(Keys):
    """Keys under `data`. They include `file`, because the short form `data: rows.csv` cannot take another key."""

    def __str__(self) -> str:
        return str(Keys(data=self.values))


class LabelFreeGuarantee(Keys):
    """An example of the key `promise.differs`."""

    def __init__(self) -> None:
        super().__init__(differs="at most 1%")
