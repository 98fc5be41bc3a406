"""The result of a row, and the table of all results."""

from dataclasses import dataclass, field

RECOVERY_S_MAX = 10
ERRORS_SHOWN = 5
COLUMNS = {
    "fault": "fault",
    "victim": "victim",
    "failed": "failed requests",
    "recovery": "seconds to recover",
    "named": "status names the cause",
    "steered": "clients steered away",
    "health": "victim's health check",
    "remarks": "notes",
    "verdict": "rule",
}


@dataclass
class Result:
    fault: str
    victim: str
    failed: str = ""
    recovery: str = ""
    named: str = ""
    steered: str = ""
    health: str = ""
    status: str = ""
    notes: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)

    @property
    def name(self) -> str:
        return f"{self.fault}-{self.victim}" if self.victim else self.fault

    @property
    def remarks(self) -> str:
        return "; ".join(self.notes)

    @property
    def verdict(self) -> str:
        return "BROKEN" if self.problems else "holds"

    def require(self, holds: bool, problem: str) -> None:
        if not holds and problem not in self.problems:
            self.problems.append(problem)


def print_report(results: list[Result]) -> None:
    for result in results:
        if result.problems:
            print(f"## {result.name}\n", *(f"- {problem}" for problem in result.problems), sep="\n")
            errors = result.errors[:ERRORS_SHOWN] + result.errors[ERRORS_SHOWN:][-1:]
            print("\n```text", *errors, result.status.rstrip(), "```\n", sep="\n")

    print(f"| {' | '.join(COLUMNS.values())} |")
    print("|---" * len(COLUMNS) + "|")
    for result in results:
        print(f"| {' | '.join(getattr(result, column) or '-' for column in COLUMNS)} |")
