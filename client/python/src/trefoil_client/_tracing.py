"""One OpenTelemetry span per request, if the application has set a tracer provider."""

import contextlib
from collections.abc import Iterator

from ._channels import split_address
from ._request import Request
from ._statements import keyword
from .errors import Error

try:
    from opentelemetry import trace

    TRACER: trace.Tracer | None = trace.get_tracer("trefoil_client")
except ImportError:
    TRACER = None

NO_SPAN = contextlib.nullcontext()


def span_of(request: Request) -> contextlib.AbstractContextManager[None]:
    if TRACER is None or type(trace.get_tracer_provider()) is trace.ProxyTracerProvider:
        return NO_SPAN
    return _span(TRACER, request)


@contextlib.contextmanager
def _span(tracer: trace.Tracer, request: Request) -> Iterator[None]:
    """Omits the statement's text and the error's message, because both may contain literals."""
    operation = keyword(request.parts[0][0]).replace("BEGIN", "BATCH") if request.batch_kind is None else "BATCH"
    attributes: dict[str, str | int] = {"db.system.name": "trefoil", "db.operation.name": operation}
    if len(request.parts) > 1:
        attributes["db.operation.batch.size"] = len(request.parts)

    span = tracer.start_span(operation, kind=trace.SpanKind.CLIENT, attributes=attributes)
    context = span.get_span_context()
    if context.is_valid:
        request.traceparent = f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"

    with trace.use_span(span, end_on_exit=True, record_exception=False, set_status_on_exception=False):
        try:
            yield
        except BaseException as error:
            span.set_status(trace.StatusCode.ERROR)
            span.set_attribute("error.type", type(error).__name__)
            if isinstance(error, Error) and error.code:
                span.set_attribute("db.response.status_code", error.code.name)
            raise
        finally:
            if request.node and span.is_recording():
                host, port = split_address(request.node.address)
                span.set_attributes({"server.address": host, "server.port": port})
                if keyspace := request.first.keyspace or request.profile.keyspace:
                    span.set_attribute("db.namespace", keyspace)
                if request.batch_kind is None and (table := request.first.table):
                    span.set_attribute("db.collection.name", table)
                    span.update_name(f"{operation} {table}")
