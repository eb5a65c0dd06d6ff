"""Rules for the tests themselves."""

import ast
from pathlib import Path

MAX_FLAKY_TESTS = 10


def test_at_most_ten_named_tests_retry_each_with_a_reason():
    flaky = []
    for file in Path(__file__).parent.rglob("*.py"):
        source = file.read_text(encoding="utf-8")
        if "flaky" not in source:
            continue
        nodes = list(ast.walk(ast.parse(source)))
        marks = {node for node in nodes if isinstance(node, ast.Attribute) and node.attr == "flaky"}
        for function in (node for node in nodes if isinstance(node, ast.FunctionDef)):
            for call in function.decorator_list:
                if isinstance(call, ast.Call) and call.func in marks:
                    marks.remove(call.func)
                    flaky.append(function.name)
                    assert any(keyword.arg == "reason" for keyword in call.keywords), function.name
        assert not marks, f"{file}: write @pytest.mark.flaky(reason=...) on a single test function"
    assert len(flaky) <= MAX_FLAKY_TESTS, flaky
