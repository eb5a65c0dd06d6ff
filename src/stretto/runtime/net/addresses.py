"""Endpoints as integers, IPv4 address << 16 | port, as the batched socket calls take them; and the addresses of clients."""

from __future__ import annotations

import socket
from functools import lru_cache
from random import SystemRandom

from stretto.core.config import ClusterConfig
from stretto.core.errors import ConfigurationError
from stretto.core.roles import FIRST_WITH_KEY

FIRST_CLIENT = 1 << 48
"""The lowest address of a client. It is above all endpoints, which older logs contain as the addresses of clients."""


def random_client_address() -> int:
    """A new address for a client without keys. It is only a name: clients behind different NATs may have the same local endpoint."""
    return SystemRandom().randrange(FIRST_CLIENT, FIRST_WITH_KEY)


@lru_cache(maxsize=4_096)
def endpoint_to_int(endpoint: tuple[str, int]) -> int:
    """("127.0.0.1", 80) as an integer."""
    host, port = endpoint
    return int.from_bytes(socket.inet_aton(host), "big") << 16 | port


@lru_cache(maxsize=4_096)
def endpoint_of(address: int) -> tuple[str, int]:
    """The integer as (host, port). Raises OverflowError if it is not an endpoint."""
    return socket.inet_ntoa((address >> 16).to_bytes(4, "big")), address & 0xFFFF


def text_of(address: int) -> str:
    """The integer as "host:port"."""
    host, port = endpoint_of(address)
    return f"{host}:{port}"


def is_loopback(endpoint: int) -> bool:
    """Whether only this machine reaches the endpoint: 127.0.0.0 to 127.255.255.255."""
    return endpoint >> 40 == 127


def addresses_of(host: str) -> list[str]:
    """The IPv4 addresses of a host. Raises ConfigurationError if it has none. This blocks until the resolver answers."""
    try:
        found = socket.getaddrinfo(host, None, socket.AF_INET, socket.SOCK_DGRAM)
    except (OSError, ValueError) as error:
        reason = f"{host!r} has no IPv4 address ({getattr(error, 'strerror', None) or error}); check the name, or write the address"
        raise ConfigurationError(reason) from None
    return [str(entry[4][0]) for entry in found]


def member_endpoint(config: ClusterConfig, address: int) -> int:
    """The endpoint of a replica or sequencer, by a lookup of its host now.

    Raises ConfigurationError if its host has no IPv4 address or no member has this address.
    """
    check_address(config, address)
    member = config.members[address]
    try:
        return endpoint_to_int((addresses_of(member.host)[0], member.port))
    except ConfigurationError as error:
        raise ConfigurationError(error.reason, key=f"{config.name_of(address)}.host") from None


def check_address(config: ClusterConfig, address: int) -> None:
    """Raise ConfigurationError unless a replica or sequencer has this address."""
    if not 0 <= address < len(config.members):
        raise ConfigurationError(f"there is no replica {address}; the indices are 0 to {config.n - 1}", key="replicas")
