"""The limits of `at_peak` for any period of audits.

The mean limit covers the mixture in which the share c of the borderline queries is answered early. So it holds for
every period that has used no more credit than it earned, such as the time since a router's start. The risk is linear
in that share. A period that has answered more of them therefore has a limit between the mean and that at the peak.
"""

from __future__ import annotations

from dataclasses import dataclass

from coe.router.audits import peak_factor
from coe.types import Cascade


@dataclass(frozen=True)
class PeakLimits:
    """The factor on a period's limits. By default, it is always 1.

    Attributes:
        credit: The share of the borderline queries that may be answered early within the mean limit.
        at_peak: The factor if all of them are.
    """

    credit: float = 1.0
    at_peak: float = 1.0

    @classmethod
    def of(cls, cascade: Cascade) -> PeakLimits:
        """Return the limits of a cascade."""
        return cls() if cascade.borderline is None else cls(cascade.borderline.credit, peak_factor(cascade))

    def factor(self, answered: float, borderline: float) -> float:
        """Return the factor for a period in which so many of the borderline queries were answered early."""
        if answered <= self.credit * borderline or self.credit == 1:
            return 1.0

        excess = (answered / borderline - self.credit) / (1 - self.credit)
        return 1 + excess * (self.at_peak - 1)


NO_PEAKS = PeakLimits()
