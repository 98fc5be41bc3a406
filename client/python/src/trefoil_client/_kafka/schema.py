"""A table's columns and types as plain data, and the comparison of two versions of them."""

from dataclasses import dataclass

from .. import _proto
from .._proto import Message
from .errors import ExportError

SCALARS = {number: name.lower().replace("_", "") for name, number in _proto.enum("Scalar", "SCALAR_").items()}


@dataclass(frozen=True)
class Type:
    """A type, with its user-defined types resolved."""

    # A scalar's name in CQL, or list, set, map, tuple, udt or vector.
    kind: str
    parts: tuple[Type, ...] = ()
    # The names of the parts of a tuple or user-defined type.
    fields: tuple[str, ...] = ()
    dimension: int = 0

    def extends(self, old: Type) -> bool:
        """Whether the types differ at most by added fields."""
        if (self.kind, self.dimension, self.fields[: len(old.fields)]) != (old.kind, old.dimension, old.fields):
            return False
        # In a JSON object, the keys of a map are text, which a new field changes.
        if self.kind == "map" and self.parts[0] != old.parts[0]:
            return False
        return all(part.extends(earlier) for part, earlier in zip(self.parts, old.parts, strict=False))

    def __str__(self) -> str:
        """It omits the fields of user-defined types, so no change of the schema alters it."""
        parts = [] if self.kind == "udt" else list(map(str, self.parts))
        if self.kind == "vector":
            parts.append(str(self.dimension))
        return f"{self.kind}<{', '.join(parts)}>" if parts else self.kind


@dataclass(frozen=True)
class Column:
    name: str
    type: Type
    # Its position in the values of an event.
    index: int


@dataclass(frozen=True)
class Schema:
    """The columns of a ChangeSchema message."""

    partition: tuple[Column, ...]
    clustering: tuple[Column, ...]
    static: tuple[Column, ...]
    regular: tuple[Column, ...]
    descending: tuple[bool, ...]

    @staticmethod
    def of(message: Message) -> Schema:
        numbered = enumerate(message.columns)
        columns = tuple(Column(column.name, _type_of(column, column.type), index) for index, column in numbered)
        key_end = message.partition_columns + message.clustering_columns
        static_end = key_end + message.static_columns
        return Schema(
            partition=columns[: message.partition_columns],
            clustering=columns[message.partition_columns : key_end],
            static=columns[key_end:static_end],
            regular=columns[static_end:],
            descending=tuple(message.descending),
        )

    def key_types(self) -> str:
        """What the ordered keys depend on, for people."""
        partition = ", ".join(str(column.type) for column in self.partition)
        orders = zip(self.clustering, self.descending, strict=True)
        clustering = "".join(f", {column.type}{' DESC' * is_down}" for column, is_down in orders)
        return f"(({partition}){clustering})"

    def extends(self, old: Schema) -> bool:
        """Whether the old messages are still right, because the only new columns and fields are null in them."""
        for now, earlier in ((self.static, old.static), (self.regular, old.regular)):
            types = {column.name: column.type for column in now}
            if not all(column.name in types and types[column.name].extends(column.type) for column in earlier):
                return False
        return (self.partition, self.clustering) == (old.partition, old.clustering)


def _type_of(column: Message, of: Message) -> Type:
    match kind := of.WhichOneof("kind"):
        case "scalar" if of.scalar in SCALARS:
            return Type(SCALARS[of.scalar])
        case "list" | "set":
            return Type(kind, (_type_of(column, getattr(of, kind)),))
        case "map":
            return Type(kind, (_type_of(column, of.map.key), _type_of(column, of.map.value)))
        case "vector":
            return Type(kind, (_type_of(column, of.vector.element),), dimension=of.vector.dimension)
        case "tuple":
            parts = tuple(_type_of(column, element) for element in of.tuple.elements)
            return Type(kind, parts, tuple(f"f{index}" for index in range(len(parts))))
        case "udt":
            fields = next(user_type.fields for user_type in column.user_types if user_type.name == of.udt)
            parts = tuple(_type_of(column, field.type) for field in fields)
            return Type(kind, parts, tuple(field.name for field in fields))
    raise ExportError(f"the type of column {column.name} is unknown to this program; upgrade trefoil-client")
