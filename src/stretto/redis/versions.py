"""The rules of each version of the Redis store.

Replicas replay old logs and run beside older replicas during an upgrade, so a released version
never changes its replies or its effects. To change a command, raise `LATEST_VERSION`, add a rule
that starts there, and branch on `space.rules`. A new command only needs `since=` in its declaration.

`lua/sandbox.lua` compares the version number itself, for versions 3 and 4. Its line numbers,
instruction counts and memory use can show in replies, so its code is frozen.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from functools import cache
from math import inf
from typing import Any, Final

LATEST_VERSION: Final = 9


def _rule(*, since: int = 1, until: float = inf) -> Any:
    """Declare a rule that holds from version `since` on, and before version `until`."""
    return field(metadata={"since": since, "until": until})


@dataclass(frozen=True, slots=True, eq=False)
class Rules:
    """Which rules hold in one version, grouped by the version that changed them. Built by `rules_of`."""

    version: int

    # Version 2

    legacy_numbers: bool = _rule(until=2)
    """Floats are formatted by `legacy.numbers`, rather than as in Redis 7.2."""
    legacy_scripts: bool = _rule(until=2)
    """Scripts and functions run in `legacy.scripting`, with its error texts, rather than in `lua`."""
    keyspace_notifications: bool = _rule(since=2)
    """The setting `notify-keyspace-events` takes effect."""
    help_subcommands: bool = _rule(since=2)
    """Commands with subcommands accept HELP."""
    flushall_skips_empty_databases: bool = _rule(since=2)
    """FLUSHALL records no change for an empty database."""
    bit_commands_check_key_first: bool = _rule(since=2)
    """BITCOUNT and BITPOS check the key before the range."""
    hgetall_encodes_directly: bool = _rule(since=2)
    """HGETALL returns `Fields`, which legacy scripts cannot read, rather than a dictionary."""
    zadd_nx_ignores_nan: bool = _rule(since=2)
    """ZADD NX INCR does not fail on a NaN sum that it would not store."""
    zrank_checks_arity: bool = _rule(since=2)
    """Surplus arguments of ZRANK and ZREVRANK are an arity error, rather than a syntax error."""
    equal_score_depends_on_packing: bool = _rule(since=2, until=8)
    """Setting an unchanged score counts as a change only while the sorted set is packed."""
    xadd_checks_id_overflow: bool = _rule(since=2)
    """XADD fails with the errors of Redis when the next ID would overflow."""
    xsetid_checks_deleted_id: bool = _rule(since=2)
    """XSETID rejects an ID below the greatest deleted one."""
    xread_error_names_command: bool = _rule(since=2)
    """The error for an unbalanced list of streams distinguishes XREADGROUP from XREAD."""
    lag_counts_unread_stream: bool = _rule(since=2)
    """The lag of a group that has read none of the remaining entries is the stream's length."""
    script_load_always_compiles: bool = _rule(since=2, until=3)
    """SCRIPT LOAD checks the syntax even of a cached script."""

    # Version 3

    overwrite_expires_key_first: bool = _rule(since=3)
    """An expired key is removed, with its notification and TTL, before it is overwritten."""
    expiry_options_may_repeat: bool = _rule(since=3)
    """SET and GETEX accept a repeated expiry option; the last one counts."""
    long_float_increments: bool = _rule(since=3)
    """INCRBYFLOAT and HINCRBYFLOAT have Redis's limit on digits, rather than Python's."""
    scan_honours_small_count: bool = _rule(since=3)
    """HSCAN, SSCAN and ZSCAN honour a small COUNT, unless the value has a compact encoding."""
    aggregates_smallest_set_first: bool = _rule(since=3)
    """Unions and intersections add scores in Redis's order, which affects rounding."""
    trim_options_in_any_order: bool = _rule(since=3)
    """LIMIT may stand anywhere, and XTRIM reports a second strategy as XADD does."""
    trim_honours_limit: bool = _rule(since=3)
    """XADD and XTRIM remove at most LIMIT entries."""
    any_ready_key_unblocks: bool = _rule(since=3)
    """A blocked command is retried if one key has the right type, even if another has not."""
    restores_padded_listpacks: bool = _rule(since=3)
    """RESTORE accepts a listpack entry whose back length has a leading zero."""
    restores_newer_function_dumps: bool = _rule(since=3)
    """FUNCTION RESTORE accepts dumps of Redis 7.2 and 7.4."""
    notifications_parse_options: bool = _rule(since=3)
    """A value that looks like an option does not change a notification."""
    empty_store_notifies_only_del: bool = _rule(since=3)
    """Storing an empty result emits only `del`."""
    rotation_notifies_push: bool = _rule(since=3)
    """Moving an element within one list emits the push as well as the pop."""
    function_list_ignores_case: bool = _rule(since=3)
    """FUNCTION LIST matches library names case-insensitively."""
    caches_only_valid_scripts: bool = _rule(since=3)
    """The number of keys, then the syntax, is checked before a script is cached."""
    publish_is_script_write: bool = _rule(since=3)
    """A read-only script may not publish."""
    script_resp3_strings: bool = _rule(since=3)
    """A script may return a big number or a verbatim string."""
    script_maps_keep_scalar_keys: bool = _rule(since=3)
    """A returned map keeps float and boolean keys, besides strings and integers."""
    cjson_raw_arrays: bool = _rule(since=3)
    """`cjson.encode` ignores `__index`, and encodes a table with an index of 2**31 or more as an object."""
    cjson_lenient_numbers: bool = _rule(since=3)
    """`cjson.decode` accepts numbers such as 007, +1, 0x10 and inf."""

    # Version 4

    glob_quirks: bool = _rule(since=4)
    """As in Redis on x86, several stars do not match the empty name, and ranges compare signed bytes."""
    reads_all_bit_offsets: bool = _rule(since=4)
    """Bits can be read at any offset below 2**32, even beyond the longest string."""
    secondary_notifications: bool = _rule(since=4)
    """Side effects emit events too, such as trimming by XADD or creating a consumer."""
    pfcount_and_sort_notify_as_redis: bool = _rule(since=4)
    """PFCOUNT emits no event, and `sortstore` belongs to the list class."""
    script_out_of_memory_rolls_back: bool = _rule(since=4)
    """A script that reaches its memory limit changes nothing."""

    # Version 5

    lua_c_locale: bool = _rule(since=5)
    """Scripts run in the C locale, rather than in that of the process."""
    lua_deterministic_gc: bool = _rule(since=5)
    """Garbage is collected at the same points of a script on all replicas."""

    # Version 6

    lua_object_identities: bool = _rule(since=6)
    """The sandbox includes `identities.lua`, which replaces `next` and `tostring`."""
    lua_crash_guards: bool = _rule(since=6)
    """The sandbox includes `guards.lua`, and scripts run on a C stack that fits its limits."""
    script_maps_keep_all_keys: bool = _rule(since=6)
    """A returned map keeps keys of every type."""
    cjson_checks_depth_first: bool = _rule(since=6)
    """`cjson.decode` checks the nesting depth before it parses."""

    # Version 7

    lua_checks_loaded_code: bool = _rule(since=7)
    """The sandbox includes `loading.lua`, which rejects code that would corrupt Lua's memory."""
    lua_boxes_replies: bool = _rule(since=7)
    """The sandbox includes `answers.lua`, so no returned string is mistaken for a memory error."""

    # Version 8 only ends `equal_score_depends_on_packing`.

    # Version 9

    cjson_pads_final_escape: bool = _rule(since=9)
    """The error for JSON that ends in an escape is the same under every Python."""
    atan2_of_infinities: bool = _rule(since=9)
    """`math.atan2` of two infinities is the same under every mpmath."""


@cache
def rules_of(version: int) -> Rules:
    """The rules of a version. A subclass of the store may count beyond `LATEST_VERSION`, and gets the latest rules."""
    holding = {rule.name: rule.metadata["since"] <= version < rule.metadata["until"] for rule in fields(Rules) if rule.metadata}
    return Rules(version, **holding)
