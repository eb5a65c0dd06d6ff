"""Finds the records whose decoding or encoding runs their own code, which may change a value or call any library."""

from inspect import getattr_static
from types import MemberDescriptorType
from typing import Any, get_origin

from msgspec import inspect

from stretto.services.values.models import is_model

_HOOKS = ("__post_init__", "__attrs_attrs__")
"""The attributes of a record whose decoding runs its own code. An attrs class may have validators too."""


def runs_code(record: Any) -> bool:
    """Whether the class of this record does, apart from the types of its fields. `record`: its description by msgspec."""
    kind = get_origin(record.cls) or record.cls
    if any(hasattr(kind, hook) for hook in _HOOKS):
        return True
    if is_model(kind):
        return not kind.__setstate__.__module__.startswith("pydantic.")
    if not isinstance(record, inspect.DataclassType):
        return False
    attributes = (getattr_static(kind, field.name, None) for field in record.fields)
    return any(hasattr(each, "__get__") and not isinstance(each, MemberDescriptorType) for each in attributes)  # such as a property
