"""The syntax trees that the scan for clocks reads, and the comment that exempts a line from it."""

import ast
import linecache
import warnings
from functools import lru_cache
from types import FunctionType
from typing import Any

EXEMPTION = "# not stored"


class Source:
    """A parsed file."""

    def __init__(self, text: str) -> None:
        with warnings.catch_warnings(action="ignore"):  # the import has given any SyntaxWarning already
            tree = ast.parse(text)
        self.definitions: dict[tuple[int, str], ast.AST] = {}
        """The functions and classes, by first line and name."""
        self.constants: dict[str, ast.expr | ast.ImportFrom] = {}
        """By global name, the expression that it is assigned, or the statement that imports it."""
        self._marked = [number for number, line in enumerate(text.split("\n"), 1) if EXEMPTION in line]
        for node in ast.walk(tree):
            if isinstance(node, ast.FunctionDef | ast.ClassDef):
                self.definitions[(node.decorator_list[0] if node.decorator_list else node).lineno, node.name] = node
            elif isinstance(node, ast.Lambda):
                self.definitions[node.lineno, "<lambda>"] = node
        for statement in tree.body:
            match statement:
                case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                    self.constants[name] = value
                case ast.ImportFrom(_, names):
                    self.constants |= {each.asname or each.name: statement for each in names}

    def exempt_nodes(self, tree: ast.AST) -> set[ast.AST]:
        """The nodes of the marked lines. A formatter may wrap a simple statement, so the comment counts on any of its lines."""
        simple = (node for node in ast.walk(tree) if isinstance(node, ast.expr) or (isinstance(node, ast.stmt) and not _has_block(node)))
        marked = (node for node in simple if any(node.lineno <= line <= (node.end_lineno or node.lineno) for line in self._marked))
        return {part for node in marked for part in ast.walk(node)}


def _has_block(statement: ast.stmt) -> bool:
    return hasattr(statement, "body") or isinstance(statement, ast.Match)


def source_of(file: str, names: dict[str, Any]) -> Source:
    """The file of the module with these globals; empty if it has no source text."""
    linecache.checkcache(file)
    return _parsed("".join(linecache.getlines(file, names)))


_parsed = lru_cache(maxsize=8)(Source)


def tree_of(function: FunctionType) -> ast.AST:
    """The syntax tree of a function. Raises KeyError if it has no source."""
    code = function.__code__
    return source_of(code.co_filename, function.__globals__).definitions[code.co_firstlineno, code.co_name]
