"""Runs Python programs, and finds those of the manual."""

import re
import subprocess
import sys
from pathlib import Path

from trefoil_client.testing import WAIT_S_MAX

PACKAGE = Path(__file__).resolve().parents[1]


def python(directory: Path, *arguments: str | Path) -> str:
    done = subprocess.run([sys.executable, *arguments], cwd=directory, capture_output=True, timeout=WAIT_S_MAX)
    assert done.returncode == 0, (done.stdout + done.stderr).decode()
    return done.stdout.decode()


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", (PACKAGE.parents[1] / page).read_text(), re.MULTILINE | re.DOTALL)
