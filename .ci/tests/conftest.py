"""The tests of the scripts in .ci, which compile nothing."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / ".ci"), str(ROOT / "tests")]


def commit(*files, hour=0):
    """Changes these files in the current directory, and returns the commit."""
    for file in map(Path, files):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(os.urandom(4).hex())

    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    variables = os.environ | {"GIT_COMMITTER_DATE": f"2026-01-01T{hour:02}:00:00Z"}
    subprocess.run([*git, "add", "."], check=True)
    subprocess.run([*git, "commit", "-qm", "change"], check=True, env=variables)
    return subprocess.check_output([*git, "rev-parse", "HEAD"], text=True).strip()


@pytest.fixture
def repository(tmp_path, monkeypatch):
    """Enters a new repository with a copy of .ci and a cache of its own, and returns its first commit."""
    shutil.copytree(ROOT / ".ci", tmp_path / "tree/.ci")
    monkeypatch.chdir(tmp_path / "tree")
    monkeypatch.setenv("CI_CACHE_DIR", str(tmp_path / "cache"))
    for name in ("CI_BASE", "CI_NO_SKIPS", "CARGO_TARGET_DIR"):
        monkeypatch.delenv(name, raising=False)

    subprocess.run(["git", "init", "-q"], check=True)
    Path(".gitignore").write_text("/target\n")
    return commit("Cargo.lock")
