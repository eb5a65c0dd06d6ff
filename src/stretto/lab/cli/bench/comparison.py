"""`stretto bench --against`, `--keys` and `--against-order`: a paired comparison of checkouts, clusters or orders."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from stretto.cli.output import Progress, print_table
from stretto.core.errors import ConfigurationError
from stretto.lab.cli.bench.measurement import OF_CALLERS, OF_CLUSTER, OF_REQUESTS, Measurement, Options, plan_of

_OF_PROCESSES = ("durability", "client_processes", "rate_ops_s", "seconds", "warm_up_s", *OF_REQUESTS)
"""Options that make no sense when all nodes are in one process."""


def _measure(options: Options, progress: Progress) -> dict[str, Any]:
    from stretto.lab.bench.against import Side, both_in_clusters, both_in_one_process, own_side, source_of
    from stretto.security.keys import new_keyring, write_keys

    given, against, other_order = options["given"], options["against"], options["other_order"]
    plan, protocol, replicas = plan_of(options), options["protocol"], options["replicas"]
    other = None if against is None else Side(source_of(against))
    with TemporaryDirectory(prefix="stretto-bench-") as directory:
        if other_order is not None:
            sides = own_side()._replace(order=options["order"]), own_side()._replace(order=other_order)
        elif other is None:
            keyring = Path(directory, "keyring")
            write_keys(keyring, new_keyring())
            sides = own_side(keyring), own_side()
        else:
            sides = own_side(), other
        if options["turns"]:
            figures = both_in_one_process(sides, plan, protocol, replicas, options["pairs"], progress, by_part=options["parts"])
        else:
            of_both = (*COMPARISON.asked_by, *COMPARISON.own, "order", "as_json")
            figures = both_in_clusters(
                sides, [word for name, words in given.items() if name not in of_both for word in words], options["pairs"], progress
            )
    compared = f"order {other_order}" if other_order else "without keys" if against is None else str(against)
    return {"against": compared, "turns": options["turns"], "protocol": protocol, "sessions": plan.sessions} | figures


def _check(options: Options) -> None:
    from stretto.lab.bench.against import source_of
    from stretto.lab.bench.run import own_config

    given = options["given"]

    def refuse(names: tuple[str, ...], reason: str) -> None:
        for name in names:
            if name in given:
                raise ConfigurationError(reason, key=given[name][0])

    if options["against"] is not None:
        refuse(("with_keys", "other_order"), "is a comparison of its own; leave out this option or --against")
    if options["other_order"] is None:
        refuse(("order",), "does not apply to this comparison; name the other order with --against-order")
    else:
        refuse(("with_keys",), "does not apply to a comparison of orders; leave out this option or --against-order")
    if options["turns"]:
        refuse(_OF_PROCESSES, "does not apply to nodes in one process; leave out this option or --turns")
    else:
        refuse(("parts",), "only applies to nodes in one process; add --turns")
    plan = plan_of(options)
    plan.validate(own_config(plan, options["protocol"], options["replicas"]))
    if options["against"] is not None:
        source_of(options["against"])


def _show(found: dict[str, Any]) -> None:
    print_table([{"": name} | _texts(figure) for name, figure in found["figures"].items()])


def _texts(figure: dict[str, float | None]) -> dict[str, str | None]:
    low, high = figure["from"], figure["to"]
    interval = None if low is None or high is None else f"{low:.3f} to {high:.3f}"
    return {"this": f"{figure['this']:,.2f}", "other": f"{figure['other']:,.2f}", "ratio": f"{figure['ratio']:.3f}", "95%": interval}


COMPARISON = Measurement(
    title="Paired comparison",
    what="a comparison",
    how="--against, --keys or --against-order",
    asked_by=("against", "with_keys", "other_order"),
    own=("pairs", "turns", "parts"),
    shared=(*OF_CLUSTER, *OF_CALLERS, "operation", "order"),
    check=_check,
    measure=_measure,
    show=_show,
)
