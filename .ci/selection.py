"""Selects the tests of the second tier for .ci/run, by the rules in selection.toml.

    selection.py gate|full SCRATCH HISTORY    reads the tests from SCRATCH/second, and writes the selection beside it
    selection.py record SCRATCH HISTORY       records the results, from the run's output on standard input

A test's name is its program and its path, as in `cluster::restore::NAME`, or `python::SCRIPT`.
"""

import collections
import dataclasses
import enum
import hashlib
import json
import os
import re
import subprocess
import sys
import textwrap
import time
import tomllib
from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Self

# Without a better base, the change consists of the commits of so many hours before the newest.
RECENT_HOURS = 6

# A build from an empty cache takes so many seconds on the machine of docs/contributing.md.
USUAL_BUILD_S = 26 * 60

# Lines of nextest's output, and of the summary of .ci/run.
PASSED_TEST = re.compile(r"^ +(?:PASS|LEAK) \[.* (\S+ \S+)$", re.MULTILINE)
PASSED_SCRIPT = re.compile(r"^passed .* tests/python/(\w+)\.py$", re.MULTILINE)
FAILED_STEP = re.compile(r"^FAILED ", re.MULTILINE)


class Reason(enum.Enum):
    ALWAYS = "always"
    UNPROVEN = "failed or skipped in the last run"
    CHANGED = "by changed path"
    ROTATION = "in rotation"


@dataclasses.dataclass(frozen=True)
class Test:
    name: str
    # The program's ID in nextest. A script has none.
    binary: str | None = None

    @classmethod
    def of_nextest(cls, line: str) -> Self:
        binary, path = line.split()
        return cls(f"{re.split('::|/', binary)[-1]}::{path}", binary)

    @property
    def group(self) -> str:
        """Its module or script, whose tests are selected together."""
        return self.name.rpartition("::")[0] if self.binary else self.name

    @property
    def path(self) -> str:
        return self.name.partition("::")[2]


@dataclasses.dataclass
class Area:
    paths: list[str]
    tests: list[str]


@dataclasses.dataclass
class Rules:
    always: list[str]
    product: list[str]
    changed_budget_s: float
    rotation_budget_s: float
    cost_s: dict[str, float]
    areas: list[Area]

    @classmethod
    def read(cls) -> Self:
        fields = tomllib.loads(Path(".ci/selection.toml").read_text())
        areas = [Area(**area) for area in fields.pop("areas").values()]
        return cls(**fields, areas=areas)

    def cost(self, test: Test) -> float:
        return next(seconds for pattern, seconds in self.cost_s.items() if fnmatchcase(test.name, pattern))

    def allow_for_build(self, build_s: float) -> None:
        """A machine that builds slowly also tests slowly, and the gate must end within its time limit."""
        self.changed_budget_s -= 3 * max(0.0, build_s - USUAL_BUILD_S)

    def unused_patterns(self, tests: list[Test], files: list[str]) -> list[str]:
        of_tests = [*self.always, *self.cost_s, *(pattern for area in self.areas for pattern in area.tests)]
        of_files = [*self.product, *(pattern for area in self.areas for pattern in area.paths)]
        unused = [pattern for pattern in of_tests if not any(fnmatchcase(test.name, pattern) for test in tests)]
        return unused + [pattern for pattern in of_files if not any(fnmatchcase(file, pattern) for file in files)]


@dataclasses.dataclass
class History:
    """The results of earlier runs on this machine."""

    # The last commit that passed.
    commit: str = ""
    # When each group last ran, in seconds since 1970.
    ran_at: dict[str, int] = dataclasses.field(default_factory=dict)
    # The tests that were selected and did not pass. They run again, beyond any budget.
    unproven: list[str] = dataclasses.field(default_factory=list)
    # The tests that a change affected, but that exceeded the budget. They count as affected until they run.
    deferred: list[str] = dataclasses.field(default_factory=list)

    @classmethod
    def read(cls, file: Path) -> Self:
        try:
            return cls(**json.loads(file.read_text()))
        except (OSError, ValueError, TypeError):
            return cls()

    def write(self, file: Path) -> None:
        try:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(json.dumps(dataclasses.asdict(self)))
        except OSError as error:
            print(f"the rotation is not recorded: {error}")


def matches(name: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def git(*arguments: str, check: bool = True) -> str:
    return subprocess.run(["git", *arguments], capture_output=True, text=True, check=check).stdout.strip()


def find_base(history: History) -> str:
    """The commit after which the change begins, or nothing if the whole history is recent."""
    # In a fresh clone the upstream is the tested commit itself, which says nothing about the change.
    upstream = git("merge-base", "HEAD", "@{upstream}", check=False)
    is_ahead = upstream != git("rev-parse", "HEAD")

    for candidate in (os.environ.get("CI_BASE"), upstream if is_ahead else None, history.commit):
        if candidate and (base := git("merge-base", "HEAD", candidate, check=False)):
            return base

    recent = int(git("log", "-1", "--format=%ct")) - RECENT_HOURS * 3600
    return git("rev-list", "-1", f"--min-age={recent}", "HEAD")


def changed_files(base: str) -> list[str]:
    """Includes uncommitted files, and both names of a renamed one. Without a base, all files count."""
    tracked = git("diff", "-z", "--name-only", "--no-renames", base) if base else git("ls-files", "-z")
    return re.findall("[^\0]+", tracked + git("ls-files", "-z", "--others", "--exclude-standard"))


def promised_tests(page: str) -> list[str]:
    """Patterns for the last column of the promises in guarantees.md. tests/layering checks that the tests exist."""
    rows = re.findall(r"^\| `.*\|(.*)\|$", page.partition("## Exceptions")[0], re.MULTILINE)
    return [f"*::{name}" for cell in rows for name in re.findall(r"`(\w+)`", cell)]


def tests_in(file: str, tests: list[Test]) -> set[Test]:
    """The tests that a file defines. For a helper, they are those of the nearest module above it that has any."""
    found = re.search(r"(?:^|/)tests/(.+)\.(?:rs|py|c)$", file)
    module = found[1].split("/") if found else []
    while module:
        prefix = "::".join([*module, ""])
        if within := {test for test in tests if f"{test.name}::".startswith(prefix)}:
            return within
        module.pop()
    return set()


def affected_by(changed: list[str], tests: list[Test], rules: Rules) -> list[set[Test]]:
    """The tests of each changed test file, the smallest set first, and then those of the changed areas."""
    patterns = set()
    for file in changed:
        of_areas = {pattern for area in rules.areas if matches(file, area.paths) for pattern in area.tests}
        patterns |= of_areas or ({"*"} if matches(file, rules.product) else set())

    edited = sorted(filter(None, (tests_in(file, tests) for file in changed)), key=len)
    return [*edited, {test for test in tests if matches(test.name, patterns)}]


def select(
    tests: list[Test], rules: Rules, affected: list[set[Test]], history: History, seed: str
) -> dict[Test, Reason]:
    selected = {test: Reason.UNPROVEN for test in tests if test.name in history.unproven}
    selected |= {test: Reason.ALWAYS for test in tests if matches(test.name, rules.always)}

    groups = collections.defaultdict(list)
    for test in tests:
        if test not in selected:
            groups[test.group].append(test)

    # The seed orders groups of equal age, so machines without a history rotate too.
    def place(group: str) -> tuple[int, bytes]:
        return history.ran_at.get(group, 0), hashlib.sha256(f"{seed} {group}".encode()).digest()

    def oldest_first(wanted: Iterable[Test]) -> list[str]:
        return sorted({test.group for test in wanted}, key=place)

    # The last group may exceed the budget, or a long one would never run.
    def take(queue: list[str], budget_s: float, reason: Reason) -> None:
        for group in queue:
            if budget_s <= 0:
                return
            for test in groups.pop(group, []):
                selected[test] = reason
                budget_s -= rules.cost(test)

    take([group for wanted in affected for group in oldest_first(wanted)], rules.changed_budget_s, Reason.CHANGED)
    take(oldest_first(tests), rules.rotation_budget_s, Reason.ROTATION)
    return selected


def describe(heading: str, tests: list[Test]) -> str:
    """Lists the groups of each program, with their numbers of tests."""
    programs = collections.defaultdict(list)
    for group, count in sorted(collections.Counter(test.group for test in tests).items()):
        program, _, module = group.partition("::")
        programs[program].append((module or "main") + (f"({count})" if count > 1 else ""))

    lines = [f"  {program}: {' '.join(modules)}" for program, modules in programs.items()]
    wrapped = [textwrap.fill(line, 120, subsequent_indent="    ") for line in lines]
    return "\n".join([f"{heading}: {len(tests)} tests", *wrapped])


def nextest_filter(left_out: list[Test]) -> str:
    """Names the tests that do not run, so a mistake here can only add tests."""
    paths = collections.defaultdict(list)
    for test in left_out:
        if test.binary:
            paths[test.binary].append(test.path)

    terms = [f"(binary_id(={binary}) & test(/^({'|'.join(names)})$/))" for binary, names in paths.items()]
    return f"not ({' | '.join(terms) or 'none()'})"


def write_selection(scratch: Path, history: History, is_full: bool) -> None:
    tests = [Test.of_nextest(line) for line in (scratch / "second").read_text().splitlines()]
    tests += [Test(f"python::{script.stem}") for script in sorted(Path("tests/python").glob("*.py"))]

    rules = Rules.read()
    if unused := rules.unused_patterns(tests, changed_files(base="")):
        sys.exit(f"these patterns of .ci/selection.toml match nothing; correct or remove them: {' '.join(unused)}")
    rules.always += ["*"] if is_full else promised_tests(Path("docs/guarantees.md").read_text())
    rules.allow_for_build(float(os.environ.get("BUILD_SECONDS", "0")))

    base = find_base(history)
    changed = changed_files(base)
    head = git("rev-parse", "HEAD")
    affected = [*affected_by(changed, tests, rules), {test for test in tests if test.name in history.deferred}]
    selected = select(tests, rules, affected, history, seed=head)
    left_out = [test for test in tests if test not in selected]

    print(f"{len(changed)} files changed since {base[:8] or 'the start'}; {len(selected)} of {len(tests)} tests run")
    for reason in (Reason.UNPROVEN, Reason.CHANGED, Reason.ROTATION):
        print(describe(reason.value, [test for test in selected if selected[test] == reason]))

    groups = {test.group for test in selected} - {test.group for test in left_out}
    History(
        commit=history.commit if git("status", "--porcelain") else head,
        ran_at=history.ran_at | dict.fromkeys(groups, int(time.time())),
        unproven=[test.name for test in selected],
        deferred=[test.name for test in left_out if any(test in wanted for wanted in affected)],
    ).write(scratch / "next-history")

    outputs = {
        "changed": changed,
        "filter": [nextest_filter(left_out)],
        "scripts": [f"tests/python/{test.path}.py" for test in selected if not test.binary],
        "left-out": [describe("== left out" if is_full else "== left out, and run by `.ci/run full`", left_out)],
    }
    for name, lines in outputs.items():
        (scratch / name).write_text("".join(f"{line}\n" for line in lines))


def record(scratch: Path, earlier: History, output: str) -> History:
    passed = {Test.of_nextest(line).name for line in PASSED_TEST.findall(output)}
    passed |= {f"python::{script}" for script in PASSED_SCRIPT.findall(output)}

    history = History.read(scratch / "next-history")
    history.unproven = [name for name in history.unproven if name not in passed]
    if FAILED_STEP.search(output):
        history.commit = earlier.commit

    print(f"{len(passed)} tests of the second tier passed; {len(history.unproven)} failed or were skipped")
    return history


def main() -> None:
    match sys.argv[1:]:
        case ["gate" | "full" as command, scratch, file]:
            write_selection(Path(scratch), History.read(Path(file)), is_full=command == "full")
        case ["record", scratch, file]:
            output = sys.stdin.buffer.read().decode(errors="replace")
            record(Path(scratch), History.read(Path(file)), output).write(Path(file))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
