"""The protocol's messages, built from descriptors.binpb, which generate.py writes.

They live in a private pool, so an application can also load its own stubs of any version of the same files.
"""

from importlib import resources
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

type Message = Any

MESSAGE_BYTES_MAX = 20 << 20
OUTCOME_NOT_APPLIED = 1
ROW_FORM_RAW = 1


def _load() -> Any:
    content = resources.files("trefoil_client").joinpath("descriptors.binpb").read_bytes()
    files = descriptor_pb2.FileDescriptorSet.FromString(content).file

    # The parts of google.rpc.Status that carry an ErrorDetail.
    status = files.add(name="status.proto", package="trefoil.v1", syntax="proto3")
    packed = status.message_type.add(name="Packed")
    packed.field.add(name="type_url", number=1, type="TYPE_STRING")
    packed.field.add(name="value", number=2, type="TYPE_BYTES")
    fields = status.message_type.add(name="Status").field
    fields.add(name="details", number=3, label="LABEL_REPEATED", type="TYPE_MESSAGE", type_name=".trefoil.v1.Packed")

    pool: Any = descriptor_pool.DescriptorPool()
    for file in files:
        pool.AddSerializedFile(file.SerializeToString())
    return pool


_POOL = _load()


def message(name: str) -> Any:
    return message_factory.GetMessageClass(_POOL.FindMessageTypeByName(f"trefoil.v1.{name}"))


def enum(name: str, prefix: str) -> dict[str, int]:
    """The numbers of an enum's values, by their names without the prefix."""
    values = _POOL.FindEnumTypeByName(f"trefoil.v1.{name}").values
    return {value.name.removeprefix(prefix): value.number for value in values if "UNSPECIFIED" not in value.name}


ChangeBatch = message("ChangeBatch")
ChangesRequest = message("ChangesRequest")
ErrorDetail = message("ErrorDetail")
ExecuteRequest = message("ExecuteRequest")
ExecuteResponse = message("ExecuteResponse")
PipeRequest = message("PipeRequest")
PipeResponse = message("PipeResponse")
PrepareRequest = message("PrepareRequest")
PrepareResponse = message("PrepareResponse")
ResultColumn = message("ResultColumn")
Routes = message("Routes")
RoutesRequest = message("RoutesRequest")
Status = message("Status")
