"""A scoring job uses the project's stages for its own models and rows."""

import shutil

import coe
from coe.scoring.jobs.inputs import ScoreOptions, ScoringProject
from coe.scoring.jobs.pilot import PilotRows
from coe.scoring.source import TableSource


def test_job_on_a_cluster_profiles_a_student_that_the_project_does_not_have(starter, tmp_path, monkeypatch):
    monkeypatch.setattr("coe.project.stages.cpu_timer.TIMING_S", 0.01)
    folder = shutil.copytree(starter, tmp_path / "project")
    options = ScoreOptions(differs="2% from large", deadline_s=3600.0)
    project = ScoringProject(coe.open(folder), TableSource(str(folder / "points.csv")), options)
    assert project.on_cluster

    rows = PilotRows.read(project, 0)
    student = rows.schema.pool.member("first").model_copy(update={"name": "student-of-the-job"})
    profiles = project.profile_models([student], rows.shared.x[:64])

    assert {profile.member for profile in profiles.profiles} == {"student-of-the-job"}
