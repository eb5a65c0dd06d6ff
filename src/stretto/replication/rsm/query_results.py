"""The results of logged queries, which are no part of the replicated state.

A query changes nothing, so one that gives each replica another result has damaged nothing. But in the outcome digest or in a checkpoint,
that result would mark the replicas as different for ever. So from `Since.UNCOMPARED_QUERIES` on, both have `NOT_KEPT` in its place.
`stretto.replication.comparison.query_comparison` compares such results instead, when a client is to get them.
"""

from collections.abc import Collection, Iterable, Sequence

from stretto.core.results import reference_to
from stretto.replication.messages import Results

NOT_KEPT = reference_to(b"", changed=False)
"""A reference to a result that no replica has. A client that gets it repeats the call, as for any large result that was dropped."""


class ResultsWithQueries(tuple[bytes, ...]):
    """The results of a request that has called queries. It is encoded as any tuple."""

    queries: frozenset[int]
    """The indices of the queries' results."""


def with_queries(results: Results, queries: Iterable[int]) -> Results:
    """Mark the results at these indices as those of queries."""
    marked = ResultsWithQueries(results)
    marked.queries = frozenset(queries)
    return marked if marked.queries else results


def indices_of(wanted: Collection[bytes], items: Sequence[bytes]) -> list[int]:
    """The indices of the items that are among the wanted ones."""
    distinct = set(wanted)
    return [index for index, item in enumerate(items) if item in distinct]


def replicated(results: Results) -> Results:
    """The results as the replicated state has them."""
    if type(results) is not ResultsWithQueries:
        return results
    return tuple(NOT_KEPT if index in results.queries else result for index, result in enumerate(results))
