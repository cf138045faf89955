"""A folder whose `coe.yaml` lists several projects: its joint plan, and the commands that show it."""
