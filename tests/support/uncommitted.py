"""A replica's state with a tail of uncommitted entries, which checks every query that `Settling` calls settled."""

from stretto.core.cluster_version import CLUSTER_VERSION
from stretto.replication.messages import OPEN_SESSION, Request
from stretto.replication.reads.settling import Settling
from stretto.replication.rsm.sessions import session_from_results
from stretto.replication.rsm.state import ReplicatedState
from stretto.services.codec import ServiceCodec
from stretto.services.service import newest

_CLIENT = 1 << 20


class Uncommitted:
    """Each entry advances the time by `step_ns`."""

    def __init__(self, service, step_ns=1):
        self.machine, self.codec, self._step_ns = newest(service), ServiceCodec(service), step_ns
        self._state = ReplicatedState(self.machine, max_sessions=1, checkpoint_operations=1 << 40)
        self.machine.set_cluster_version(CLUSTER_VERSION)
        self.settling = Settling(self._state)
        self._session = session_from_results(self._append(OPEN_SESSION, ()))
        self.settling.run(self._query, [])  # a machine may name the keys that it writes only after the first such query
        self.commit()

    @property
    def uncommitted(self):
        """The number of uncommitted entries."""
        return self._state.log.last - self._state.committed

    def write(self, method, *arguments):
        self.write_batch(method, [arguments])

    def write_batch(self, method, calls):
        """Append one entry with all these calls."""
        self._append(self._session, tuple(self.codec.encode(method, arguments) for arguments in calls))

    def _append(self, session, operations):
        position = self._state.log.last + 1
        return self._state.append(Request(_CLIENT, session, position, position * self._step_ns, position, operations))

    def commit(self, count=None):
        self._state.commit_up_to(self._state.committed + (self.uncommitted if count is None else count))

    def is_settled(self, method, *arguments):
        return self.are_settled(method, [arguments])[0]

    def are_settled(self, method, calls, batch_size=1):
        """Whether each of these calls is settled, if they are sent in queries of `batch_size`.

        Asserts that tracking changes no result, and that settled results hold at every position from the committed one on.
        """
        verdicts, settled = [], {}
        for first in range(0, len(calls), batch_size):
            batch = calls[first : first + batch_size]
            operations = [self.codec.encode(method, arguments) for arguments in batch]
            results, is_settled = self.settling.run(self._query, operations)
            for arguments, operation, result in zip(batch, operations, results, strict=True):
                assert result == self._result(operation), arguments
                verdicts.append(is_settled and result is not None)
                if verdicts[-1]:
                    settled[operation] = arguments, result
        tail = []
        while self.uncommitted:
            tail[:0] = self._state.roll_back_to(self._state.log.last - 1)
            for operation, (arguments, result) in settled.items():
                assert self._result(operation) == result, f"{arguments} depends on {tail[0].operations}"
        self._state.append_all(tail)
        return verdicts

    def _query(self, operations):
        results = []
        for operation in operations:
            result, has_read_time = self.machine.query_at(operation, self._state.time_ns)
            if has_read_time:
                self.settling.note_time()
            results.append(result)
        return results

    def _result(self, operation):
        return self.machine.query_at(operation, self._state.time_ns)[0]
