"""Version 3 of the store answers as a real Redis did, where version 2 does not."""

import pytest
from test_redis_versions import answer_of


def check(script, expected):
    older, newer = (b" ".join(answer_of(version, script.encode()).split()) for version in (2, 3))
    assert newer == expected != older


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("local t = {5, 6, 7} return {pairs(t)(t, 2)}", b"*2 :3 :7"),
        ("local t = {5} local step = pairs(t) for _ in step, t do end return {step(t)}", b"*2 :1 :5"),
        ("return pairs({5})({6, 7}, 1)", b":2"),
        ("return select('#', pcall(function() end))", b":1"),
        ("return tostring(setmetatable({}, {__tostring = function() return 'own' end, __metatable = 1}))", b"$3 own"),
        ("return tostring(setmetatable({}, setmetatable({}, {__index = {__tostring = cjson.encode}}))):sub(1, 6)", b"$6 table:"),
        ("return tostring(cjson.null)", b"$15 userdata: (nil)"),
    ],
)
def test_the_basic_functions_of_lua(script, expected):
    check(script, expected)
