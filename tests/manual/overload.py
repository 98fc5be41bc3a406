"""Follows docs/overload.md while a client exceeds a quota."""

import re

from runner.reader import Reader, end

BURST = "trefoil bench write --in-flight 64 --duration 2s"


def scenario_quota(reader: Reader) -> None:
    reader.dev("--tls", "--zones", "1", "--vnodes", "16")
    reader.run(BURST)
    unlimited = reader.run("trefoil limits")

    reader.follow("Quotas and fair shares", block=0)
    load = reader.start("trefoil bench write --rate 40 --duration 10m", "bench.log")
    reader.until_prints("trefoil top --duration 1s", r" [1-9]\d*\.\d +role admin")

    printed = reader.follow("Find the cause", varies=[r"\d+\.\d"])
    served, refused = map(float, re.search(r"(\S+) +(\S+) +role admin", printed).groups())
    # The node admits 20 a second, and at most one burst of 20 in the five seconds.
    assert 0 < served <= 20 + 20 / 5 and refused > 0, printed
    end(load)

    reader.follow("Quotas and fair shares", block=1)
    assert reader.json(BURST)[0]["errors"] == 0

    reader.follow("The adaptive limit", block=0)
    assert "target delay 2ms" in reader.run("trefoil limits")
    reader.follow("The adaptive limit", block=1)
    assert reader.run("trefoil limits") == unlimited
