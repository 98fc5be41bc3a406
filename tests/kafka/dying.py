"""Runs trefoil-kafka, and kills it at one point of its first delivery of rows. The first argument is the point."""

import os
import signal
import sys
from collections.abc import Callable, Sequence

POINTS = ("before-saving", "after-saving", "in-transaction", "after-transaction", "after-clearing")


def main(point: str) -> int:
    from trefoil_client._kafka import cli
    from trefoil_client._kafka.producer import KafkaSink
    from trefoil_client._kafka.state import Record, State

    commit, deliver, persist = State.commit, KafkaSink.deliver, KafkaSink._persist
    has_rows = False

    def reach(reached: str) -> None:
        if has_rows and reached == point:
            os.kill(os.getpid(), signal.SIGKILL)

    def commit_and_die(state: State) -> None:
        nonlocal has_rows
        is_saving = state.has_outbox()
        has_rows = has_rows or is_saving
        reach("before-saving" if is_saving else "")
        commit(state)
        reach("after-saving" if is_saving else "after-clearing")

    def deliver_and_die(sink: KafkaSink, records: Sequence[Record], receipt: str, claim: str) -> None:
        nonlocal has_rows
        has_rows = has_rows or bool(records)
        deliver(sink, records, receipt, claim)
        reach("after-transaction")

    def persist_or_die(sink: KafkaSink, action: str, call: Callable[[float], object]) -> None:
        if call == sink._producer.commit_transaction:
            # The broker then has messages that it must abort.
            sink._producer.flush()
            reach("in-transaction")
        persist(sink, action, call)

    State.commit, KafkaSink.deliver, KafkaSink._persist = commit_and_die, deliver_and_die, persist_or_die
    return cli.main(sys.argv[2:])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
