import pytest
from database import Base, Session, Shipment
from fastapi.testclient import TestClient
from main import app, client, orders, ship
from queuebox.testing import Recorded, record_enqueues, run_handler
from sqlalchemy import NullPool, create_engine, select
from sqlalchemy.ext.asyncio import create_async_engine


@pytest.fixture(autouse=True)
def database(tmp_path):
    path = tmp_path / "shop.db"
    Session.configure(bind=create_async_engine(f"sqlite+aiosqlite:///{path}", poolclass=NullPool))
    with create_engine(f"sqlite:///{path}").connect() as connection:
        Base.metadata.create_all(connection)
        yield connection


@pytest.fixture(autouse=True)
def enqueued():
    with record_enqueues(client) as recorded:
        yield recorded


def test_only_a_committed_order_is_enqueued(enqueued):
    web = TestClient(app)
    assert web.post("/orders", json={"item": "tea"}).status_code == 201
    assert web.post("/orders", json={"item": "sold-out"}).status_code == 409
    assert enqueued == [Recorded("orders", {"order_id": 1})]


def test_ship(database):
    assert run_handler(orders, ship, {"order_id": 7}).outcome == "complete"
    assert database.scalars(select(Shipment.order_id)).all() == [7]
