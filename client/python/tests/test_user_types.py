"""User-defined values as dicts and as pydantic models."""

import json
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pydantic
import pytest
import trefoil_client as trefoil
from trefoil_client.testing import Cluster

INSERT = "INSERT INTO trips (k, start, stops, seen, named) VALUES (:k, :start, :stops, :seen, :named)"
SELECT = "SELECT start, stops, seen, named FROM trips WHERE k = ?"
STOP = {"zipcode": "0150", "at": {"x": 1, "y": 2}}
TRIP = {"start": STOP, "stops": [STOP], "seen": [STOP["at"]], "named": {"home": STOP}}


class Point(pydantic.BaseModel, frozen=True):
    x: int
    y: int


class Stop(pydantic.BaseModel):
    zipCode: str | None = None
    at: Point


class Trip(pydantic.BaseModel):
    k: uuid.UUID
    start: Stop | None
    stops: list[Stop]
    seen: set[Point]
    named: dict[str, Stop]


@pytest.fixture(scope="module")
def shared(trefoil_session_cluster: Cluster) -> Iterator[trefoil.Client]:
    with trefoil_session_cluster.connect(keyspace="app") as client:
        yield client


@pytest.fixture
def trip(shared: trefoil.Client, key: uuid.UUID) -> uuid.UUID:
    shared.execute(INSERT, {"k": key, **TRIP})
    return key


def test_nested_dicts_keep_the_field_names(shared: trefoil.Client, trip: uuid.UUID) -> None:
    assert json.loads(json.dumps(shared.execute(SELECT, [trip], row_type=trefoil.nested_dict).one())) == TRIP
    assert trefoil.nested_dict(shared.execute(SELECT, [trip]).one()) == TRIP


def test_nested_models_are_written_and_read(shared: trefoil.Client, key: uuid.UUID) -> None:
    stop = Stop(zipCode="0150", at=Point(x=1, y=2))
    written = Trip(k=key, start=stop, stops=[stop], seen={stop.at}, named={"home": stop})
    shared.execute(INSERT, written)
    assert shared.execute("SELECT * FROM trips WHERE k = ?", [key], row_type=Trip).one() == written


def test_a_model_that_does_not_fit_names_the_field(shared: trefoil.Client, trip: uuid.UUID) -> None:
    class Wrong(pydantic.BaseModel):
        start: Point

    with pytest.raises(pydantic.ValidationError, match=r"start\.x\n  Field required"):
        shared.execute(SELECT, [trip], row_type=Wrong).one()


def test_code_that_expects_rows_still_gets_them(shared: trefoil.Client, trip: uuid.UUID) -> None:
    @dataclass
    class Plain:
        start: Any

    class Converting(pydantic.BaseModel):
        start: Point
        stops: list[Stop]
        named: Any

        @pydantic.field_validator("start", mode="before")
        @classmethod
        def from_row(cls, row: trefoil.Row) -> dict[str, Any]:
            return row.at._asdict()

    assert shared.execute(SELECT, [trip], row_type=dict).page[0]["start"].at.x == 1
    assert shared.execute(SELECT, [trip], row_type=Plain).page[0].start[1] == (1, 2)

    [model] = shared.execute(SELECT, [trip], row_type=Converting)
    assert (model.start.x, model.stops[0].zipCode, model.named["home"].zipcode) == (1, "0150", "0150")
