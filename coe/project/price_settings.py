"""The key `prices` of `coe.yaml`: an imported price list, and a negotiated discount."""

from __future__ import annotations

from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from pydantic import PlainValidator, PrivateAttr

from coe.errors import InvalidInput, Problem, did_you_mean
from coe.io.storage import files
from coe.project.quantities import share
from coe.types import FrozenModel, Offer, Prices

if TYPE_CHECKING:
    from coe.cost.catalog import Catalog

_IMPORT = "coe import prices skypilot vms.csv --provider aws --region REGION --date YYYY-MM-DD"


def _discount(value: object) -> float | dict[str, float]:
    if isinstance(value, dict):
        return {str(cloud).lower(): _discount_share(part) for cloud, part in value.items()}
    return _discount_share(value)


def _discount_share(value: object) -> float:
    is_zero = str(value).replace(" ", "") in ("0", "0.0", "0%")
    return 0.0 if is_zero else share(value)


class PriceSettings(FrozenModel):
    """Your own prices of instance types. Short form: the file name."""

    file: str | None = None
    """A price list from `coe import prices`. Its prices take precedence over the bundled ones, and its region becomes
    the default of its cloud in `machines`.
    """
    discount: Annotated[
        float | dict[str, float], PlainValidator(_discount, json_schema_input_type=str | float | dict[str, str | float])
    ] = 0.0
    """A negotiated discount on list prices, such as `12%`, or one per cloud: `{aws: 12%}`. It applies to the plan and
    to the baseline, but not to prices that you write in `machines`.
    """

    _folder: Path = PrivateAttr(default=Path())

    def resolve_in(self, folder: Path) -> None:
        """Set the folder to which `file` is relative."""
        self._folder = folder

    def catalog(self) -> Catalog:
        """Return the instance types at these prices.

        Raises:
            InvalidInput: The file is not a list of instance types, or a discount is for an unknown cloud.
        """
        from coe.cost.catalog import Catalog, bundled_catalog

        imported = () if self.file is None else self._read_offers(self.file)
        clouds = sorted({*bundled_catalog().clouds, *(offer.provider.lower() for offer in imported if offer.provider)})
        if not isinstance(self.discount, dict):
            return Catalog(imported, dict.fromkeys(clouds, self.discount))

        for cloud in self.discount.keys() - set(clouds):
            remedy = did_you_mean(cloud, clouds) or f"the clouds are: {', '.join(clouds)}"
            raise InvalidInput(Problem("prices.discount", "must name a cloud in the price list", cloud, remedy))
        return Catalog(imported, self.discount)

    def _read_offers(self, name: str) -> tuple[Offer, ...]:
        path = self._folder / Path(name).expanduser()
        if not path.is_file():
            raise InvalidInput(Problem("prices", "must be an existing file", name, f"create it with `{_IMPORT}`"))
        if not {".yaml", ".yml", ".json"} & {suffix.lower() for suffix in path.suffixes}:
            remedy = f"convert it first, as in `{_IMPORT}`, and write `prices: prices.yaml`"
            raise InvalidInput(Problem("prices", "must be a YAML file from `coe import prices`", name, remedy))

        prices = _read_prices(path.resolve(), path.read_bytes())
        if prices.apis:
            rule = "must list only instance types, not hosted models"
            remedy = "remove `apis` from the file, and write a hosted model's price in its entry under `models`"
            raise InvalidInput(Problem("prices", rule, f"{prices.apis[0].model} in {name}", remedy))
        return prices.offers


@lru_cache(maxsize=2)
def _read_prices(path: Path, content: bytes) -> Prices:
    """Parse a file once for each content, because a cloud's full list takes seconds."""
    del content
    return files.read_prices(path)
