"""The messages of trefoil-kafka. tests/kafka reads them with the decoders of Flink and Kafka Connect."""

import json
import math
import struct
import uuid
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest
import trefoil_client as trefoil
from trefoil_client import _proto
from trefoil_client._codecs import codec_of
from trefoil_client._kafka.formats import Layout
from trefoil_client._kafka.schema import Schema


def scalar(name):
    return {"scalar": f"SCALAR_{name}"}


INT = scalar("INT")
TEXT = scalar("TEXT")
POINT = {"udt": "point"}
ID = "123e4567-e89b-12d3-a456-426614174000"
SAME = object()

# A type, a value, and its JSON in the formats flat and connect.
CASES = [
    (TEXT, 'é"%s\n', r'"é\"%s\n"', SAME),
    (TEXT, "", '""', SAME),
    (INT, None, "null", SAME),
    (INT, trefoil.EMPTY, "null", SAME),
    (scalar("BIG_INT"), -(2**63), "-9223372036854775808", SAME),
    (scalar("BOOLEAN"), False, "false", SAME),
    (scalar("BLOB"), b"\0\xff", '"AP8="', SAME),
    (scalar("UUID"), uuid.UUID(ID), f'"{ID}"', SAME),
    (scalar("INET"), "::ffff:1.2.3.4", '"::ffff:1.2.3.4"', SAME),
    (scalar("FLOAT"), 0.1, "0.1", SAME),
    (scalar("FLOAT"), struct.unpack(">f", b"\x7f\x7f\xff\xff")[0], "3.4028235e+38", SAME),
    (scalar("DOUBLE"), -0.0, "-0.0", SAME),
    (scalar("DOUBLE"), -math.inf, '"-Infinity"', "-1e999"),
    (scalar("DOUBLE"), math.nan, '"NaN"', "null"),
    (scalar("VAR_INT"), -129, '"-129"', '"/38="'),
    (scalar("DECIMAL"), Decimal("-12.50"), '"-12.50"', '"+x4="'),
    (scalar("DATE"), date(1969, 12, 31), '"1969-12-31"', "-1"),
    (scalar("DATE"), trefoil.Date(2**31 - 1), '"+5881580-07-11"', "2147483647"),
    (scalar("DATE"), trefoil.Date(-719_529), '"-0001-12-31"', "-719529"),
    (scalar("TIME"), trefoil.Time(3_723_000_000_004), '"01:02:03.000000004"', "3723000000004"),
    (scalar("TIMESTAMP"), datetime(1969, 12, 31, 23, 59, 59, 5000, UTC), '"1969-12-31T23:59:59.005Z"', "-995"),
    (scalar("DURATION"), trefoil.Duration(-1, -2, -3), '{"months":-1,"days":-2,"nanoseconds":-3}', SAME),
    ({"list": scalar("DECIMAL")}, [Decimal("1.0"), Decimal("1.00")], '["1.0","1.00"]', SAME),
    ({"set": TEXT}, [], "[]", SAME),
    ({"map": {"key": TEXT, "value": INT}}, {"a": 1}, '{"a":1}', SAME),
    ({"map": {"key": INT, "value": TEXT}}, {7: "b"}, '{"7":"b"}', '[[7,"b"]]'),
    ({"tuple": {"elements": [INT, TEXT]}}, (None, "a"), '{"f0":null,"f1":"a"}', SAME),
    (POINT, {"x": 1}, '{"x":1,"y":null}', SAME),
    ({"vector": {"element": scalar("FLOAT"), "dimension": 2}}, [1.5, 2], "[1.5,2.0]", SAME),
    ({"vector": {"element": TEXT, "dimension": 2}}, ["", "b"], '["","b"]', SAME),
]


def described(fields="xy", **types):
    point = {"name": "point", "fields": [{"name": name, "type": INT} for name in fields]}
    columns = [{"name": name, "type": of, "user_types": [point]} for name, of in types.items()]
    return _proto.message("ChangeSchema")(columns=columns, partition_columns=1)


def message(format_name, of, value, is_key=False):
    schema = described(k=of) if is_key else described(k=INT, **{"v%": of})
    raw = None if value is None else b"" if value is trefoil.EMPTY else codec_of(schema.columns[-1]).encode(value)
    layout = Layout(Schema.of(schema), False, format_name, None)
    return (layout.key([raw]) if is_key else layout.value([bytes(4), raw])).decode()


@pytest.mark.parametrize(("of", "value", "flat", "connect"), CASES)
def test_values(of, value, flat, connect):
    assert message("flat", of, value) == f'{{"k":0,"v%":{flat}}}'
    assert message("connect", of, value).endswith(f',"payload":{{"k":0,"v%":{flat if connect is SAME else connect}}}}}')


def test_a_varint_may_have_any_length():
    assert message("flat", scalar("VAR_INT"), 10**5000, is_key=True) == f'{{"k":"1{"0" * 5000}"}}'


def test_a_message_has_the_scale_of_its_decimal_and_only_a_null_key_is_optional():
    def field(value):
        [field] = json.loads(message("connect", scalar("DECIMAL"), value, is_key=True))["schema"]["fields"]
        return field["name"].rpartition(".")[2], field["parameters"]["scale"], field["optional"]

    values = [Decimal("1.0"), Decimal("1.00"), Decimal("1E+3"), trefoil.EMPTY]
    expected = [("Decimal", "1", False), ("Decimal", "2", False), ("Decimal", "-3", False), ("Decimal", "0", True)]
    assert list(map(field, values)) == expected


@pytest.mark.parametrize(
    ("new", "extends"),
    [
        (described(k=INT, a=TEXT, v={"list": POINT}), True),
        (described("xyz", k=INT, v={"list": POINT}), True),
        (described("xz", k=INT, v={"list": POINT}), False),
        (described("x", k=INT, v={"list": POINT}), False),
        (described(k=INT), False),
        (described(k=INT, v={"set": POINT}), False),
        (described(id=INT, v={"list": POINT}), False),
    ],
)
def test_only_added_columns_and_fields_leave_old_messages_right(new, extends):
    assert Schema.of(new).extends(Schema.of(described(k=INT, v={"list": POINT}))) == extends


def test_a_new_field_changes_the_keys_of_a_map():
    old, new = (Schema.of(described(fields, k=INT, v={"map": {"key": POINT, "value": INT}})) for fields in ("x", "xy"))
    assert not new.extends(old)
