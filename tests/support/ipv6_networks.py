"""Takes IPv4 away from the hosts of a `Network`, and gives them IPv6 instead."""

import socket

import pytest

from stretto.lab.torture.namespaces import CLIENTS, replica_port


def _has_ipv6():
    """A container may have sockets of IPv6, but no address."""
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not _has_ipv6(), reason="this machine has no IPv6")

CLIENT_ADDRESS = "fd00::c"


def ipv6_address(index):
    return f"fd00::{index + 1}"


def switch_to_ipv6(network):
    addresses = {replica_port(index): ipv6_address(index) for index in range(network.members)} | {CLIENTS: CLIENT_ADDRESS}
    for host, address in addresses.items():
        removal = "address delete 127.0.0.1/8 dev lo", "address flush dev eth0 scope global"
        network.configure(host, *removal, f"address add {address}/64 dev eth0 nodad")
