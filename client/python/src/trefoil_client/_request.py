"""Takes one statement or batch from its values to a response, without I/O."""

import os
import time
from collections.abc import Iterable

from grpc import StatusCode

from ._attempts import Attempts, Steps
from ._channels import LOG
from ._failures import Failure
from ._options import BATCH_KINDS, BatchKind, Options, Profile, Values, choice
from ._page import Columns, columns_of
from ._prepare import describe, prepare
from ._proto import MESSAGE_BYTES_MAX, ExecuteRequest, Message, PrepareRequest
from ._routes import Node
from ._session import Session
from ._statements import Snapshot, Statement, snapshot
from ._timestamps import cluster_time
from .errors import Error, InvalidRequestError, UnknownOutcomeError

# The rest is room for the envelope of a Pipe, all of whose operations would fail with an oversized message.
REQUEST_BYTES_MAX = MESSAGE_BYTES_MAX - 1024
PREPARES_PER_ATTEMPT_MAX = 3
PROBE = PrepareRequest(text="SELECT key FROM system.local")
FORGOTTEN = Failure(StatusCode.ABORTED, "the node keeps losing the prepared statement", False, is_answer=True)


class Request:
    """One page of a statement, or a batch. It runs once."""

    # The first statement, once it is bound.
    first: Statement
    traceparent = ""
    # The node of the latest attempt.
    node: Node | None = None
    _timestamp_us = 0
    _request_id = b""
    _may_be_applied = False
    _has_timed_out = False

    def __init__(self, session: Session, profile: Profile, parts: list[tuple[str, Snapshot]], kind: int | None) -> None:
        session.check_process()
        self.profile = profile
        self.parts = parts
        self.batch_kind = kind
        self._session = session
        self._attempts = Attempts(session, profile)
        self._statements: dict[str, Statement] = {}

    @staticmethod
    def single(session: Session, cql: str, values: Values, options: Options) -> Request:
        return Request(session, session.profile.override(options), [(cql, snapshot(values))], None)

    @staticmethod
    def batch(session: Session, pairs: Iterable[tuple[str, Values]], kind: BatchKind, options: Options) -> Request:
        given = list(pairs)
        if not given or any(isinstance(pair, str) or len(pair) != 2 for pair in given):
            raise InvalidRequestError("a batch takes one or more pairs of a statement and its values")
        parts = [(cql, snapshot(values)) for cql, values in given]
        return Request(session, session.profile.override(options), parts, choice("kind", kind, BATCH_KINDS))

    def following(self, paging_state: bytes) -> Request:
        return Request(self._session, self.profile.override({"paging_state": paging_state}), self.parts, None)

    def bind(self) -> Steps[int | None]:
        """Builds the message, and returns its token."""
        cached = []
        for text, _ in self.parts:
            if text not in self._statements:
                if statement := self._session.statements.get(text):
                    cached.append(text)
                self._statements[text] = statement or (yield from describe(self._attempts, text))

        try:
            self._encode()
            return self._token
        except InvalidRequestError:
            if not cached:
                raise

        # A table or a user-defined type may have changed.
        for text in cached:
            self._statements[text] = yield from describe(self._attempts, text, self._statements[text])
        self._encode()
        return self._token

    def run(self) -> Steps[tuple[Message, Columns]]:
        try:
            yield from self.bind()
            while True:
                node = self.node = self._attempts.choose(self.first.keyspace, self._token)
                answer = yield from self._attempt(node)
                if not isinstance(answer, Failure):
                    return answer, self._finish(answer)

                if self._may_be_applied and not self._is_idempotent:
                    raise answer.error(f"{node.address}: ")
                yield from self._attempts.retry(node, answer)
        except Error as error:
            if self._may_be_applied:
                raise UnknownOutcomeError(f"the write may or may not be applied: {error}", error.code) from None
            raise

    def _attempt(self, node: Node) -> Steps[Message | Failure]:
        attempts = self._attempts
        if not self._is_idempotent and not node.is_connected:
            # A request that cannot be retried is not risked on a doubtful connection.
            answer = yield from attempts.send(node, PROBE)
            if isinstance(answer, Failure) and answer.is_transient:
                return answer

        for _ in range(PREPARES_PER_ATTEMPT_MAX):
            # A request without a key may be a slow scan, so after one timeout it gets all the remaining time.
            is_limited = self._is_idempotent and (self._token is not None or not self._has_timed_out)
            answer = yield from attempts.send(node, self._message, is_limited)
            if not isinstance(answer, Failure):
                return answer

            self._has_timed_out |= answer.code is StatusCode.DEADLINE_EXCEEDED
            if answer.may_be_applied and not self.first.read_only:
                self._may_be_applied = True
                return answer
            if answer.code is not StatusCode.NOT_FOUND:
                return answer

            for text in [text for text, statement in self._statements.items() if statement.id]:
                prepared = yield from prepare(attempts, text, node, None)
                if isinstance(prepared, Failure):
                    return prepared
                self._statements[text] = prepared

            self._encode()
            if self._may_be_applied and not self._is_idempotent:
                return answer
        return FORGOTTEN

    def _encode(self) -> None:
        message = self._message = ExecuteRequest.FromString(self.profile.fields)
        text, values = self.parts[0]
        first = self.first = self._statements[text]
        if self.batch_kind is None:
            self._token = first.token(first.bind(values, message))
            message.columns_id = first.columns_id
        else:
            message.batch.kind = self.batch_kind
            add = message.batch.statements.add
            serialized = [self._statements[text].bind(values, add()) for text, values in self.parts]
            self._token = first.token(serialized[0])

        self._is_idempotent = first.read_only or self._stamp_write(message)
        message.expects_idempotent = self._is_idempotent
        message.observed_stamp = self._session.timestamps.observed
        message.traceparent = self.traceparent
        if (size := message.ByteSize()) > REQUEST_BYTES_MAX:
            raise InvalidRequestError(f"the request has {size} bytes, but the limit is {REQUEST_BYTES_MAX}; send less")

    def _stamp_write(self, message: Message) -> bool:
        """Sets the fields that all attempts must share, and returns whether they make the write idempotent."""
        unsafe = [statement for statement in self._statements.values() if not statement.idempotent]
        if self.profile.has_timestamp:
            return not unsafe

        if not self._timestamp_us:
            self._timestamp_us = self._session.timestamps.next(self._now_us())
        message.default_timestamp_us = self._timestamp_us

        if unsafe and all(statement.idempotent_with_id for statement in unsafe):
            message.request_id = self._request_id = self._request_id or os.urandom(16)
            return True
        return not unsafe

    def _now_us(self) -> int:
        return cluster_time(time.time_ns() // 1000, self._session.discovery.catch_up_end_us)

    def _finish(self, response: Message) -> Columns:
        self._session.timestamps.observe(self._now_us(), response.stamp, response.timestamp_us)
        for warning in response.warnings[:]:
            LOG.warning("the server warns: %s", warning)
        if not response.columns:
            return self.first.columns

        columns = columns_of(response.columns)
        if self.first.read_only and columns is not self.first.columns:
            self._session.statements.remove(self.first.text)
        return columns
