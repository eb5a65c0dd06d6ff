"""The client fills in the fields that an argument lacks."""

from dataclasses import dataclass, field
from uuid import UUID, uuid4

from stretto import Service, operation
from stretto.services.codec import ServiceCodec


@dataclass(frozen=True)
class Order:
    item: str
    id: UUID = field(default_factory=uuid4)


class Orders(Service):
    @operation
    def add(self, orders: list[Order]) -> None: ...


def test_all_replicas_get_the_same_default_for_a_field_that_a_dict_lacks():
    codec = ServiceCodec(Orders)
    call = codec.encode("add", [[{"item": "tea"}]])
    assert codec.call(call) == codec.call(call)
