"""Follows docs/consistency.md."""

from runner.reader import Reader


def scenario_one_node_down(reader: Reader) -> None:
    reader.dev("--demo", "--vnodes", "16")
    kill, read_quorum, read_all, heal = reader.commands("Consistency")

    reader.check(kill)
    reader.check(read_quorum)
    reader.check(read_all, status=1, varies=[r"\d+(?= attempts)"])

    reader.check(heal)
    reader.until_prints(read_all.text, "^3007$")
