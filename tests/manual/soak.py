"""Runs the commands of the manual's pages on real processes, and compares their output with what the pages show.

usage: soak.py [pages=PAGE[:SCENARIO],...] [binaries=DIR]

The module tests/manual/PAGE.py follows docs/PAGE.md. Each of its functions `scenario_NAME(reader)` gets a new
runner.reader.Reader, causes a situation, follows sections of the page, and checks the result. A page fails if one of
its commands has never run. The module's `ELSEWHERE` maps a heading to another test that runs that section.
Its `NOT_RUN` lists the headings that no test runs, which a page under Start or Operate cannot have.

Standard output is a transcript with the default addresses, from which a page can be updated.
"""

import doctest
import importlib
import signal
import sys
import time
import traceback
from pathlib import Path

from runner import coverage, output
from runner.page import read_commands
from runner.reader import Reader
from support.manual import BINARIES, ROOT

HERE = Path(__file__).parent


def follow_page(page: str, only: str, binaries: Path) -> list[str]:
    """Runs one or all scenarios of a page, and returns the failures."""
    module = importlib.import_module(coverage.module_of(page))
    commands = read_commands(coverage.text_of(page))
    names = [name.removeprefix("scenario_") for name in vars(module) if name.startswith("scenario_")]
    if only and only not in names:
        return [f"{page} has no scenario {only}; it has {', '.join(names)}"]

    failures = []
    for name in [only] if only else names:
        print(f"== {page}:{name}", flush=True)
        started = time.monotonic()
        reader = Reader(commands, binaries)
        try:
            with reader:
                getattr(module, f"scenario_{name}")(reader)
        except Exception:
            failures.append(f"{page}:{name}: {traceback.format_exc()}")
        failures += [f"{page}:{name}: {mismatch}" for mismatch in reader.mismatches]
        print(f"== {page}:{name} took {time.monotonic() - started:.0f} s", flush=True)

    elsewhere = getattr(module, "ELSEWHERE", {})
    for heading, test in elsewhere.items():
        if test not in coverage.TESTS.get(page, []) or heading not in (ROOT / "tests" / test).read_text():
            failures.append(f"{page}: tests/{test} is not listed in runner/coverage.py, or does not name {heading!r}")

    not_run = getattr(module, "NOT_RUN", [])
    if not_run and page in coverage.listed_pages():
        failures.append(f"{page}: a page under Start or Operate must run all its commands; remove NOT_RUN")

    if not only:
        excused = {*elsewhere, *not_run}
        missed = [command for command in commands if not command.has_run and command.heading not in excused]
        failures += [f"{page}: never ran, under {command.heading!r}: {command.text}" for command in missed]
    return failures


def main() -> None:
    keys = {"pages": "", "binaries": str(BINARIES)}
    for key, _, value in (argument.partition("=") for argument in sys.argv[1:]):
        if key not in keys:
            sys.exit(__doc__)
        keys[key] = value

    pages = ["README", *sorted(path.stem for path in ROOT.glob("docs/*.md"))]
    known = [page for page in pages if (HERE / f"{coverage.module_of(page)}.py").exists()]
    chosen = [entry.partition(":") for entry in (keys["pages"].split(",") if keys["pages"] else known)]
    if unknown := [page for page, _, _ in chosen if page not in known]:
        sys.exit(f"{unknown[0]} has no scenarios; these pages do: {', '.join(known)}")

    # Stop the clusters also when this process is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    assert doctest.testmod(output).failed == 0, "the comparison of output is broken"

    failures = [] if keys["pages"] else coverage.gaps()
    for page, _, only in chosen:
        failures += follow_page(page, only, Path(keys["binaries"]).absolute())

    if failures:
        sys.exit("\n".join(f"FAILED {failure}" for failure in failures))
    print("passed:", ", ".join("".join(entry) for entry in chosen))


if __name__ == "__main__":
    main()
