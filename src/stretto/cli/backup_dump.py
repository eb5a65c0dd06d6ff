"""The output of `stretto backup dump`."""

from __future__ import annotations

import sys
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

import msgspec

from stretto.catalog import service, service_class
from stretto.cli.output import echo, progress_line
from stretto.core.errors import ConfigurationError
from stretto.services.service import Service
from stretto.services.values.json import to_json
from stretto.services.values.models import dump_hook, is_model
from stretto.testing.backups import LoadedBackup, items_of


def print_items(file: Path, service_name: str) -> None:
    """Print a JSON line for each item in a backup. Raises ConfigurationError."""
    with redirect_stdout(sys.stderr), progress_line(start="loading"):  # the service may print
        service(service_name)  # reports a class that cannot be replicated
        if not issubclass(found := service_class(service_name), Service):
            raise ConfigurationError(f"is a backup of {service_name}, a plain state machine, which has no containers to show", file=file)
        backup = LoadedBackup(file, found)
    for name, container in backup.containers().items():
        for item in items_of(container):
            echo(to_json(msgspec.to_builtins({"container": name, **item}, enc_hook=_stored_fields)))


def _stored_fields(value: Any) -> Any:
    """Show all fields of a model: its serializers may rename or exclude some."""
    return {**vars(value), **(value.model_extra or {})} if is_model(type(value)) else dump_hook(value)
