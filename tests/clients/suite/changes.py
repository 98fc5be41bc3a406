"""Change streams that outlive their node. The Rust client's is tested in tests/cluster."""

import time

from suite.driver import ANSWER_S, Driver, each
from support.dev import Cluster
from support.manual import until

TABLE = "suite.followed"
ROWS = 20


class Mirror:
    """A copy of the table, fed by one driver's stream."""

    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        self.rows: dict[str, str] = {}

    def open_on(self, address: str) -> None:
        def is_there() -> bool:
            self.driver.must("follow", table=TABLE)
            self.rows.clear()
            return self.catch_up(allows_reset=True) == address

        until(f"{self.driver.name} follows the table on {address}", is_there)

    def catch_up(self, allows_reset: bool) -> str:
        """Applies batches up to a cursor whose watermark has passed the present. Returns the node that sent it."""
        now_us = time.time_ns() // 1000
        deadline = time.monotonic() + ANSWER_S
        while time.monotonic() < deadline:
            batch = self.driver.must("next_batch")
            for kind, row in batch["events"]:
                values = dict(row)
                if kind == "row":
                    self.rows[values["k"]] = values["v"]
                elif kind == "delete_row":
                    self.rows.pop(values["k"], None)
                else:
                    assert kind == "reset" and allows_reset, f"{self.driver.name}: unexpected {kind}"

            if batch["has_cursor"] and batch["complete_through_us"] > now_us:
                return batch["node"]
        raise AssertionError(f"{self.driver.name}: the watermark does not advance: {batch}")


def open_on(cluster: Cluster, drivers: list[Driver], node: int) -> list[Mirror]:
    create = f"CREATE TABLE IF NOT EXISTS {TABLE} (k int PRIMARY KEY, v text) WITH changes_kept_s = 86400"
    cluster.cql(create, *(f"INSERT INTO {TABLE} (k, v) VALUES ({key}, 'before')" for key in range(ROWS)))

    mirrors = [Mirror(driver) for driver in drivers if driver.name != "rust"]
    each(lambda mirror: mirror.open_on(cluster.nodes[node]["grpc"]), mirrors)
    return mirrors


def check_failover(writer: Driver, mirrors: list[Mirror]) -> None:
    """While their node is dead, the streams deliver new writes without another snapshot."""
    writer.rows(f"DELETE FROM {TABLE} WHERE k = 0")
    writer.rows(f"UPDATE {TABLE} SET v = 'after' WHERE k IN {tuple(range(1, ROWS, 2))}")
    expected = {str(key): "after" if key % 2 else "before" for key in range(1, ROWS)}

    def check(mirror: Mirror) -> None:
        mirror.catch_up(allows_reset=False)
        mirror.driver.expect("the copy", mirror.rows, expected)
        mirror.driver.must("unfollow")

    each(check, mirrors)
