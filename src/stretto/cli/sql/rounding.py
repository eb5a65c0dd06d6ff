"""Finds where DuckDB would round decimals unasked. It does so silently, but the plan of a statement shows it."""

import json
from typing import Any

from duckdb import DuckDBPyConnection, Statement, StatementType

_INTERPOLATING = ("median", "quantile_cont", "mad")
"""Aggregates that cut their result to the scale of their argument."""

_COMPUTING = (StatementType.SELECT, StatementType.MULTI, StatementType.COPY)
_UNCHECKED = (
    "the query cannot be checked for rounded decimals; load each file with CREATE TEMP TABLE first, and give a PIVOT its values with IN"
)


def rounding_warnings(database: DuckDBPyConnection, statement: Statement) -> list[str]:
    """What a statement would do to decimals. It is bound to the present tables, and not run."""
    warnings = set[str]()

    def look_at(node: dict[str, Any]) -> dict[str, Any]:
        if warning := _warning_of(node):
            warnings.add(warning)
        return node

    [(plan,)] = database.execute("SELECT json_serialize_plan(?, optimize := false)", [statement.query]).fetchall()
    if json.loads(plan, object_hook=look_at)["error"] and statement.type in _COMPUTING and _has_decimals(database):
        return [_UNCHECKED]
    return sorted(warnings)


def _has_decimals(database: DuckDBPyConnection) -> bool:
    return bool(database.execute("FROM duckdb_columns() WHERE NOT internal AND data_type LIKE '%DECIMAL%'").fetchall())


def _warning_of(node: dict[str, Any]) -> str:
    match node:
        case {"return_type": result, "children": [{"return_type": given} | {"value": {"type": given}} as argument, *_]}:
            name = node.get("qname", {}).get("path", [""])[-1]
        case _:
            return ""
    if node["type"] == "OPERATOR_CAST" and (places := _places_after_rounding(given, result)) is not None:
        return f"the query rounds decimals to {places} places; cast all sides of a UNION, CASE or IN to one type"
    match given, result:
        case {"id": "DECIMAL"}, {"id": "DOUBLE" | "FLOAT"} if argument["type"] != "VALUE_CONSTANT":
            return "the query turns decimals into floats; for money, use decimal_division and decimal_average"
        case {"id": "DECIMAL", "type_info": {"scale": scale}}, {"id": "DECIMAL"} if name in _INTERPOLATING:
            return f"{name} cuts its result to {scale} places; cast its argument to more places, if you need them"
    return ""


def _places_after_rounding(given: Any, result: Any) -> int | None:
    """None unless a cast between these types takes places from a decimal to fit 38 digits, be it within a list or a struct."""
    match given, result:
        case {"id": "DECIMAL", "type_info": {"scale": before}}, {"id": "DECIMAL", "type_info": {"width": 38, "scale": int(after)}}:
            return after if after < before else None
        case dict(), dict():
            parts = [(part, result.get(name)) for name, part in given.items()]
        case list(), list():
            parts = [*zip(given, result, strict=False)]
        case _:
            return None
    return next((places for pair in parts if (places := _places_after_rounding(*pair)) is not None), None)
