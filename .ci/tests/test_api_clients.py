"""The API check tells breaks of the Python client from its growth, also behind a re-export."""

import pytest
from api_clients import PACKAGE, python_breaks

EXPORTS = 'from ._inner import Client, Level, Options\n__all__ = ["Client", "Level", "Options"]'
RELEASED = """
from typing import Literal, TypedDict
Level = Literal["ONE", "ALL"]
class _Shared(TypedDict, total=False):
    timeout: float
class Options(_Shared, total=False):
    zone: str
class Client:
    def __init__(self):
        self.nodes = []
    def execute(self, text, retries=3): ...
    def _send(self): ...
"""
BREAKS = [
    ("def execute", "def run"), ("def execute", "async def execute"), ("text", "query"), ("retries=3", "retries"),
    ("retries=3", "retries=4"), ("zone", "rack"), ("timeout", "deadline"), ('"ALL"', '"TWO"'), ("nodes", "hosts"),
]  # fmt: skip
GROWTH = [("retries=3", "retries=3, trace=False"), ('"ALL"', '"ALL", "TWO"'), ("= []", "= list()"), ("_send", "_post")]


@pytest.mark.parametrize("edit", BREAKS + GROWTH, ids=str)
def test_only_breaks_are_reported(edit, tmp_path):
    for tree, text in {"release": RELEASED, "current": RELEASED.replace(*edit)}.items():
        (package := tmp_path / tree / "python/src" / PACKAGE).mkdir(parents=True)
        (package / "__init__.py").write_text(EXPORTS)
        (package / "_inner.py").write_text(text)

    assert bool(python_breaks(tmp_path / "release", tmp_path / "current")) == (edit in BREAKS)
