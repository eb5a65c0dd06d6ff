"""A start names the containers that an edit has added, or whose type it has changed."""

import msgspec
import pytest

import stretto
from stretto.services.service import ServiceMachine


def shop(*, code_version=1, is_extended=False, has_upgrade=False, total=0):
    class Shop(stretto.Service):
        version = code_version

        def __init__(self) -> None:
            self.total = stretto.Cell[type(total)](total)
            if is_extended:
                self.index = stretto.SortedSet[int]()
                self.reminders = stretto.Timers[int](self.remind)

        def remind(self, key: int) -> None: ...

        @stretto.query
        def ping(self) -> None: ...

        if has_upgrade:

            def upgrade(self, old: int) -> None: ...

    return ServiceMachine(Shop)


@pytest.mark.parametrize(("stored", "version", "has_upgrade"), [(1, 1, False), (2, 2, True), (1, 2, False)])
def test_new_containers_are_named_with_the_next_version(stored, version, has_upgrade):
    layout = shop(code_version=stored).user_code.layout(stored)
    warning = shop(code_version=version, is_extended=True, has_upgrade=has_upgrade).user_code.container_warning(layout)
    assert ": index, reminders. " in warning
    assert warning.endswith(f"version = {version + 1}")


def test_no_warning_before_an_upgrade_without_an_edit_or_without_a_layout():
    code = shop(code_version=2, is_extended=True, has_upgrade=True).user_code
    for layout in (shop().user_code.layout(1), code.layout(2), b"", b"\xc1"):
        assert code.container_warning(layout) == ""


def test_refusal_of_a_changed_type_names_the_container():
    chunk, _ = shop(total=7).past().read(b"", 1_000)
    with pytest.raises(msgspec.DecodeError, match="container 'total': Expected `str`, got `int`"):
        shop(total="").refill().add(chunk)
