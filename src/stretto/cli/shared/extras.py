"""Packages that only some commands need, and the extra that installs each of them."""

_EXTRA_OF = {
    "numpy": "lab",
    "matplotlib": "lab",
    "lupa": "redis",
    "hiredis": "redis",
    "mpmath": "redis",
    "cryptography": "security",
    "aiohttp": "gateway",
    "duckdb": "sql",
}


def remedy(error: ModuleNotFoundError) -> str | None:
    """Advice on which extra to install; None if the missing package belongs to no extra."""
    package = (error.name or "").partition(".")[0]
    extra = _EXTRA_OF.get(package)
    return None if extra is None else f"this needs {package}: pip install 'stretto[{extra}]'"
