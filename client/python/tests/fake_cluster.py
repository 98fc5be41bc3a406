"""Three gRPC servers that fail as a test tells them to, and record what they receive."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
from trefoil_client import _proto
from trefoil_client._failures import CODES

PATIENCE_S = 60
HANG = object()

READ = "SELECT read"
WRITE = "UPDATE write"
APPEND = "UPDATE append"
INCREMENT = "UPDATE increment"


def error(code, outcome, **detail):
    detail["outcome"] = f"OUTCOME_{outcome}"
    return _proto.message("Error")(code=grpc.StatusCode[code].value[0], message="planned", detail=detail)


def until(holds):
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.01)


class FakeCluster:
    def __init__(self):
        # The errors of the next calls, or HANG. For "changes", the steps of each call.
        self.plan = {"execute": [], "prepare": [], "changes": []}
        self.received = {"execute": [], "prepare": [], "changes": []}
        # The times in the answer to a statement.
        self.times = {"stamp": 7}
        self.open_streams = set()
        self.nodes = [FakeNode(self, number) for number in range(3)]
        self.endpoints = [node.address for node in self.nodes]
        self.members = list(self.nodes)
        self.epoch = 1
        self.accepts_login = True
        self.refused_at = []

    def close(self):
        for node in self.nodes:
            node.stop()


class FakeNode:
    def __init__(self, cluster, number):
        self.cluster = cluster
        self.number = number
        self.region = "east"
        self.cluster_id = b"ours"
        self.executed = 0
        self.watches = 0
        self.before_routes = lambda: None
        # The header trefoil-cluster of each call but WatchRoutes. This node ignores it, so the client must check.
        self.addressed = set()

        handlers = {
            "Execute": grpc.unary_unary_rpc_method_handler(self.execute, _proto.ExecuteRequest.FromString),
            "Prepare": grpc.unary_unary_rpc_method_handler(self.prepare, _proto.PrepareRequest.FromString),
            "Pipe": grpc.stream_stream_rpc_method_handler(self.pipe, _proto.PipeRequest.FromString),
            "ReadChanges": grpc.unary_stream_rpc_method_handler(self.changes, _proto.ChangesRequest.FromString),
            "WatchRoutes": grpc.unary_stream_rpc_method_handler(self.watch, _proto.RoutesRequest.FromString),
        }
        names = [f"trefoil.v1.{name}" for name in ("Changes", "Cql", "Data", "Routing")]
        services = [grpc.method_handlers_generic_handler(name, handlers) for name in names]
        self.server = grpc.server(ThreadPoolExecutor(16), services)
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.server.start()

    def stop(self):
        self.server.stop(None).wait()

    def answer(self, kind, request):
        """The field of PipeAnswer, and its value."""
        self.executed += kind == "execute"
        self.cluster.received[kind].append(request)
        if self.cluster.plan[kind]:
            return "error", self.cluster.plan[kind].pop(0)
        if kind == "execute":
            return "executed", _proto.ExecuteResponse(**self.cluster.times, warnings=["careful"] * request.trace)

        return "prepared", _proto.PrepareResponse(
            id=request.text.encode(),
            read_only=request.text == READ,
            idempotent=request.text in (READ, WRITE),
            idempotent_with_request_id=request.text != INCREMENT,
        )

    def note_headers(self, context):
        self.addressed.add(dict(context.invocation_metadata()).get("trefoil-cluster"))

    def execute(self, request, context, kind="execute"):
        self.note_headers(context)
        field, result = self.answer(kind, request)
        if result is HANG:
            until(lambda: not context.is_active())
            return b""
        if field == "error":
            packed = {"type_url": "types/trefoil.v1.ErrorDetail", "value": result.detail.SerializeToString()}
            status = _proto.Status(details=[packed]).SerializeToString()
            context.set_trailing_metadata([("grpc-status-details-bin", status)])
            context.abort(CODES[result.code], result.message)
        return result.SerializeToString()

    def prepare(self, request, context):
        return self.execute(request, context, "prepare")

    def pipe(self, messages, context):
        self.note_headers(context)
        for message in messages:
            response = _proto.PipeResponse()
            for operation in message.operations:
                kind = operation.WhichOneof("op")
                field, result = self.answer(kind, getattr(operation, kind))
                if result is not HANG:
                    response.answers.add(id=operation.id, **{field: result})
            if response.answers:
                yield response.SerializeToString()

    def changes(self, request, context):
        """A step is a batch's fields, a status code, an event to wait for, or HANG."""
        self.note_headers(context)
        self.cluster.received["changes"].append(request)
        context.add_callback(lambda: self.cluster.open_streams.discard(context))
        self.cluster.open_streams.add(context)
        for step in self.cluster.plan["changes"].pop(0):
            if step is HANG:
                until(lambda: not context.is_active())
            elif isinstance(step, threading.Event):
                step.wait(PATIENCE_S)
            elif isinstance(step, grpc.StatusCode):
                context.abort(step, "planned")
            else:
                yield _proto.ChangeBatch(**step).SerializeToString()

    def watch(self, request, context):
        self.watches += 1
        self.before_routes()
        ended = threading.Event()
        context.add_callback(ended.set)
        while context.is_active():
            if not self.cluster.accepts_login:
                self.cluster.refused_at.append(time.monotonic())
                context.abort(grpc.StatusCode.UNAUTHENTICATED, "planned")

            routes = _proto.Routes(cluster_id=self.cluster_id, region=request.region or self.region)
            routes.epoch.index = self.cluster.epoch
            for node in self.cluster.members:
                routes.nodes.add(id=node.number, region=node.region, zone=str(node.number), address=node.address)
            yield routes.SerializeToString()
            ended.wait(0.05)
