"""The names of callers: how the name of a key gets from the handshake into the log.

A service may decide by its caller, so every replica, observer and replay must see the same name. But only a process that has met the
client knows it, and the address proves none: a client chooses its instance, and 59 bits collide after about a billion tries. So:

    client ---opening---> replica: adds the name that this client has proved to it ---> log ---> the session keeps the name

1. Every replica adds the same bytes, so speculation goes on.
2. The name is signed with the configuration's secret. So it survives a forward to a leader that has not met the client.
3. A client's own opening must be empty. A signature alone would not do, since backups have the secret.

A query has no session. A replica or an observer takes its name from its own channel to the client.
"""

from hashlib import blake2b
from hmac import compare_digest

from msgspec.structs import replace

from stretto.core.node import Address, Port
from stretto.core.roles import FIRST_WITH_KEY, FIRST_WRITER, OPERATOR
from stretto.core.timers import is_timer_call
from stretto.replication.messages import OPEN_SESSION, Request
from stretto.replication.rsm.sessions import SessionTable

_SECRET_BYTES = _TAG_BYTES = 16


def new_secret(port: Port) -> bytes:
    """A secret for the configuration."""
    return port.secret_bytes(_SECRET_BYTES)


def key_name(port: Port, client: Address) -> str | None:
    """The name that a client has proved to this process; None if its host does not know that now."""
    if client < FIRST_WITH_KEY:
        return OPERATOR
    return port.key_name(client) or None


def claims_name(request: Request) -> bool:
    """Whether a request that comes from its client breaks rule 3."""
    return request.session == OPEN_SESSION and bool(request.operations)


def signed(opening: Request, secret: bytes, port: Port) -> Request | None:
    """The entry for an opening. None if neither this replica nor the one that has forwarded it knows the name; the client will repeat."""
    if not secret or opening.client < FIRST_WITH_KEY or name_in(opening, secret):
        return opening
    name = port.key_name(opening.client)
    if name == "":  # this host never knows names, so a repetition would not help
        return opening
    return None if name is None else replace(opening, operations=(_with_tag(name.encode(), opening.client, secret),))


def name_in(opening: Request, secret: bytes) -> str:
    """The name that a replica has added to an opening; empty if none has."""
    found = opening.operations[0] if secret and opening.operations else b""
    name = found[_TAG_BYTES:]
    return name.decode() if name and compare_digest(found, _with_tag(name, opening.client, secret)) else ""


def caller_of(request: Request, sessions: SessionTable) -> str:
    """The caller of a request that is being executed; empty if its session has no name.

    Timers fire through a session too, and must go on if that has none.
    """
    if request.client < FIRST_WRITER and (request.client < FIRST_WITH_KEY or all(map(is_timer_call, request.operations))):
        return OPERATOR
    return sessions.records[request.session].opening.caller


def _with_tag(name: bytes, client: Address, secret: bytes) -> bytes:
    return blake2b(client.to_bytes(8) + name, key=secret, digest_size=_TAG_BYTES, person=b"caller").digest() + name
