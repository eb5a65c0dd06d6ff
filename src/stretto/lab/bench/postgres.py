"""PostgreSQL as a system of `stretto bench --workers`."""

import signal
from copy import copy
from secrets import token_hex

from stretto.lab.bench.servers import Servers
from stretto.lab.bench.sites import probes
from stretto.lab.bench.sites.site import Site

FORMS = {
    "postgres": ("statements", "a payment is six prepared statements"),
    "postgres-function": ("function", "a payment is one call of a stored function"),
    "postgres-early": ("early", "a stored procedure commits before it waits, so others can read what a failover loses"),
}
"""By the name of the system: the form of its payment in `banks.postgres`, and a description."""

_SETTINGS = (
    "unix_socket_directories=",
    "shared_buffers=512MB",  # all data stays in memory
    "max_wal_size=8GB",  # with the next one: no checkpoint within a run
    "checkpoint_timeout=1h",
    "wal_keep_size=1GB",
    "enable_seqscan=off",  # a plan that was made for a small table would scan its dead rows too
    "jit=off",
    "synchronous_commit=on",
    "recovery_init_sync_method=syncfs",  # or a standby would start by syncing each of its files
)
_SPARE_CONNECTIONS = 20


class Postgres(Servers):
    """A primary, with a standby on each other server. A commit waits until a majority has synced it. Each form may have `callers`."""

    def __init__(self, site: Site, callers: int, *, on_disk: bool) -> None:
        self._client = site.clients[0]
        standbys, password = len(site.servers) - 1, token_hex(16)
        ports, primary = [host.free_port() for host in site.servers], site.servers[0].address
        self.target = {"client": "postgres", "host": primary, "port": ports[0], "password": password}
        settings = [*_SETTINGS, f"max_connections={len(FORMS) * callers + _SPARE_CONNECTIONS}", f"fsync={on_disk}"]
        settings.append(f"synchronous_standby_names=ANY {standbys // 2} (*)")
        self.processes = []
        for index, (host, port) in enumerate(zip(site.servers, ports, strict=True)):
            directory = f"postgres-{port}"
            host.call("write", f"{directory}/password", password)  # other users could read it on a command line
            host.call("write", f"{directory}/hba.conf", "host all,replication all all scram-sha-256\n")
            as_user = host.probe(probes.give_to_ordinary_user, directory)
            if index:
                create = ["pg_basebackup", f"--host={primary}", f"--port={ports[0]}", "--checkpoint=fast", "--write-recovery-conf"]
            else:
                create = ["initdb", f"--pwfile={directory}/password", "--auth=scram-sha-256", "--locale=C", "--encoding=UTF8"]
            create += ["--username=bench", "--no-sync", f"--pgdata={directory}/data"]
            host.probe(probes.run, create[0], [*as_user, *create], {"PGPASSWORD": password})
            own = [f"listen_addresses={host.address}", f"port={port}", f"hba_file={directory}/hba.conf"]
            command = [*as_user, "postgres", "-D", f"{directory}/data", *(f"--{setting}" for setting in settings + own)]
            # After SIGKILL, its shared memory would stay allocated.
            self.processes = [*self.processes, host.start("postgres", command, stop_signal=signal.SIGQUIT)]
            release, clients = self.wait_for(self._client, probes.postgres_ready, self.target, index)
        self.description = f"PostgreSQL {release} through {clients}, with {standbys} synchronous standbys, of which "
        self.description += f"{standbys // 2} must acknowledge{'' if on_disk else ', without fsync'}; its reads are not linearizable"

    def in_form(self, name: str) -> Postgres:
        """One of `FORMS` as a system. All have the same servers, but tables and books of their own."""
        system, (form, how) = copy(self), FORMS[name]
        system.target, system.description = self.target | {"form": form}, f"{self.description}; {how}"
        return system

    def before_window(self) -> None:
        """Vacuum the small tables, as pgbench does before a run."""
        self._client.probe(probes.sql, self.target, "vacuum branches, tellers")
