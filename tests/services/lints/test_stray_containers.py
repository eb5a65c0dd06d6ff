"""Constants that refer to containers which no checkpoint has."""

import logging
from types import SimpleNamespace

import pytest

from stretto import List, Service, operation
from stretto.services.service import ServiceMachine

HELPERS = [lambda lines: SimpleNamespace(lines=lines), lambda lines: lines.append, lambda lines: lambda: lines]


class Orders(Service):
    def __init__(self):
        self.lines = List[int]()

    @operation
    def add(self, line: int) -> None:
        self.lines.append(line)


@pytest.mark.parametrize("helper", [*HELPERS, lambda lines: (Orders(), Orders())])
def test_a_container_that_was_replaced_or_is_of_another_service_is_a_defect(helper):
    class Twice(Orders):
        def __init__(self):
            super().__init__()
            self.helper = helper(self.lines)
            super().__init__()

    [defect] = ServiceMachine(Twice).user_code.defects()
    assert defect.startswith("Twice.helper refers to a container which is not stored")


def test_helpers_of_the_services_own_containers_are_fine():
    class Once(Orders):
        def __init__(self):
            super().__init__()
            self.helpers = (*(helper(self.lines) for helper in HELPERS), self.add, logging.getLogger("orders"))

    assert ServiceMachine(Once).user_code.defects() == ()


@pytest.mark.parametrize("name", ["take", "load", "restore", "past", "_declare"])
def test_a_container_that_hides_a_method_of_checkpoints_is_a_defect(name):
    class Shelf[V](List[V]):
        def take_out(self): ...

    class Shop(Orders):
        def __init__(self):
            self.lines = Shelf[int]()

    assert ServiceMachine(Shop).user_code.defects() == ()
    setattr(Shelf, name, lambda *arguments: getattr(List, name)(*arguments))
    [defect] = ServiceMachine(Shop).user_code.defects()
    assert defect.startswith(f"Shelf.{name} hides List.{name}")


def test_a_constant_that_the_active_version_replaces_is_warned_of():
    class Released(Orders):
        def __init__(self):
            self.version = "2.3"

    with pytest.warns(UserWarning, match="Released.version is assigned"):
        ServiceMachine(Released)
