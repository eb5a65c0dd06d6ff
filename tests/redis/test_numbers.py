"""Numbers as text are those of Redis 7.2, and not of older ones: in replies, and where a script passes them to a command."""

import pytest
from oracle import Store

from stretto.redis.resp.replies import number_text

TEXTS = {
    0.1: b"0.1",
    19.99: b"19.99",
    1 / 3: b"0.3333333333333333",
    -2.5: b"-2.5",
    3.0: b"3",
    1e15: b"1000000000000000",
    1e17: b"100000000000000000",
    4e18: b"4000000000000000000",
    1e19: b"1e+19",
    1.5e300: b"1.5e+300",
    12345678901234567890.0: b"12345678901234567000",
    0.001: b"0.001",
    0.00001: b"0.00001",
    0.000001: b"0.000001",
    0.0000001: b"1e-7",
    1.25e-7: b"1.25e-7",
    1234.1234567: b"1234.1234567",
    12345.123456: b"12345.123456",
    12345.1234567: b"1.23451234567e+4",
    1700000000.5: b"1700000000.5",
    float("inf"): b"inf",
    float("-inf"): b"-inf",
}
"""What `fpconv_dtoa` of Redis 7.2 makes of them; integers up to 2**62 are written as such."""


@pytest.mark.parametrize("value", TEXTS)
def test_a_number_has_the_digits_of_redis(value):
    text = TEXTS[value]
    assert number_text(value) == text
    assert float(text) == value
    store = Store()
    assert store.call([b"ZADD", b"z", repr(value).encode(), b"m"], 2) == (":", b"1")
    assert store.call([b"ZSCORE", b"z", b"m"], 2) == ("$", text)
    assert store.call([b"ZSCORE", b"z", b"m"], 3) == (",", text)
    script = b"redis.call('SET', KEYS[1], tonumber(ARGV[1]) or 1 / tonumber(ARGV[2])) return redis.call('GET', KEYS[1])"
    infinite = b"-0" if value < 0 else b"0"
    word = b"none" if value in (float("inf"), float("-inf")) else repr(value).encode()
    assert store.call([b"EVAL", script, b"1", b"k", word, infinite], 2) == ("$", text)
