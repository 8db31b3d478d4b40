import pytest
from database import Base, Session, Shipment
from queuebox.testing import Recorded, record_enqueues, run_handler
from shop import app, client, orders, ship
from sqlalchemy import create_engine, select


@pytest.fixture(autouse=True)
def enqueued():
    engine = create_engine("sqlite://")
    Base.metadata.create_all(engine)
    Session.configure(bind=engine)
    with record_enqueues(client) as recorded:
        yield recorded


def test_only_a_committed_order_is_enqueued(enqueued):
    web = app.test_client()
    assert web.post("/orders", json={"item": "tea"}).status_code == 201
    assert web.post("/orders", json={"item": "sold-out"}).status_code == 409
    assert enqueued == [Recorded("orders", {"order_id": 1})]


def test_ship():
    assert run_handler(orders, ship, {"order_id": 7}).outcome == "complete"
    with Session() as session:
        assert session.scalars(select(Shipment.order_id)).all() == [7]
