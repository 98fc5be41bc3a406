"""Prints the breaks of the Python and Go clients for .ci/api: api_clients.py RELEASE/client CURRENT/client"""

import ast
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import griffe

PACKAGE = "trefoil_client"


def alternatives(expression: ast.expr) -> set[str]:
    """The members of a union or a `Literal`. Any other expression is its only member."""
    match expression:
        case ast.BinOp(left, ast.BitOr(), right):
            return alternatives(left) | alternatives(right)
        case ast.Subscript(ast.Name("Literal"), ast.Tuple(members)):
            return set(map(ast.unparse, members))
    return {ast.unparse(expression)}


def values_of(attribute: griffe.Object | griffe.Alias) -> set[str]:
    return alternatives(ast.parse(str(getattr(attribute, "value", None)), mode="eval").body)


def other_breaks(old: griffe.Object | griffe.Alias, new: griffe.Object | griffe.Alias) -> Iterator[str]:
    """griffe compares neither `async`, nor the values of constants and type aliases."""
    for name, member in old.all_members.items():
        successor = new.all_members.get(name)
        if successor is None or not member.is_public:
            continue

        is_constant = member.is_attribute and not name.startswith("_") and member.labels != {"instance-attribute"}
        if member.is_class or member.is_module:
            yield from other_breaks(member, successor)
        elif ("async" in member.labels) != ("async" in successor.labels):
            yield f"`{member.path}`: `async` was added or removed"
        elif is_constant and (lost := values_of(member) - values_of(successor)):
            yield f"`{member.path}`: lost the values {', '.join(sorted(lost))}"


def python_breaks(release: Path, current: Path) -> list[str]:
    old, new = (
        griffe.load(PACKAGE, search_paths=[tree / "python/src"], allow_inspection=False, resolve_aliases=True)
        for tree in (release, current)
    )
    breakages = griffe.find_breaking_changes(old, new)
    explained = [breakage.explain(griffe.ExplanationStyle.MARKDOWN).removeprefix("- ") for breakage in breakages]
    return [*explained, *other_breaks(old, new)]


def go_breaks(release: Path, current: Path) -> list[str]:
    def run(tree: Path, *command: str) -> str:
        return subprocess.check_output(command, cwd=tree / "go", text=True).strip()

    # The name is that of the release, so a renamed module fails too.
    module = run(release, "go", "list", "-m")
    with tempfile.NamedTemporaryFile() as exported:
        run(release, "apidiff", "-m", "-w", exported.name, module)
        report = run(current, "apidiff", "-m", "-incompatible", exported.name, module)
    return [line.removeprefix("- ") for line in report.splitlines()]


def main(release: Path, current: Path) -> None:
    for finding in python_breaks(release, current) + go_breaks(release, current):
        print(finding)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
