"""The stages that turn a project of classifiers into a plan.

Each stage gets the earlier ones that it needs. A result is computed on first use, cached in `.coe`, and recomputed
only when its inputs change. Only `Timings.measure` needs a cluster.

    Inputs         the rows and models of `coe.yaml`
    Pricing        the prices of instance types and hosted models
    Distillation   the students, and the reference model's answers as labels
    Predictions    every model's outputs for every row
    Timings        every model's profile on every instance type, corrected by the service's measurements
    Requirements   the load, the SLO and the accuracy guarantee
    Cascades       the Pareto front, and the certified cascades
    Plans          the cheapest placement
"""

from __future__ import annotations

from dataclasses import dataclass

from coe.project.folder import ProjectFolder
from coe.project.stages.cascades import Cascades
from coe.project.stages.distillation import Distillation
from coe.project.stages.inputs import Inputs
from coe.project.stages.plans import Plans
from coe.project.stages.predictions import Predictions
from coe.project.stages.pricing import Pricing
from coe.project.stages.requirements import Requirements
from coe.project.stages.timings import Timings


@dataclass(frozen=True)
class Stages:
    """The stages of one project, in the order in which they depend on each other."""

    inputs: Inputs
    pricing: Pricing
    students: Distillation
    predictions: Predictions
    timings: Timings
    requirements: Requirements
    cascades: Cascades
    plans: Plans

    @classmethod
    def for_project(cls, project: ProjectFolder) -> Stages:
        """Connect a project's stages. Nothing is read or computed yet."""
        inputs = Inputs(project)
        pricing = Pricing(project, inputs)
        students = Distillation(project, inputs, pricing)
        predictions = Predictions(project, inputs, pricing, students)
        timings = Timings(project, pricing, students, predictions)
        requirements = Requirements(project, inputs, students, predictions)
        cascades = Cascades(project, pricing, students, predictions, timings, requirements)
        plans = Plans(project, pricing, students, predictions, timings, requirements, cascades)
        return cls(inputs, pricing, students, predictions, timings, requirements, cascades, plans)
