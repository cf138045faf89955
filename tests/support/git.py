"""A real Git repository, which ignores the user's own configuration."""

import itertools
import os
import shlex
import subprocess

_commit_times_s = itertools.count(1_700_000_000)


def git(folder, *commands):
    """Run some commands, each a second after the last, and return the output of the last."""
    for command in commands:
        environment = {
            "PATH": os.environ["PATH"],
            "GIT_CONFIG_NOSYSTEM": "1",
            "GIT_COMMITTER_DATE": f"{next(_commit_times_s)} +0000",
        }
        words = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *shlex.split(command)]
        result = subprocess.run(words, cwd=folder, env=environment, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result
    return result.stdout.strip()


def commit(folder):
    git(folder, "add --all", "commit --allow-empty --message change")


def create_repository(folder):
    (folder / ".gitignore").write_text("__pycache__/\n")
    git(folder, "init --initial-branch main --template=")
    commit(folder)
