"""What a release has stored is read by every later one of the same version, and the other way round.

So a structure keeps the fields that it had, in their order. It may gain some at its end, if they have defaults, as long as data of that
release is among what `test_old_data.py` opens. Any other change needs a new version, and the conversion of the former one.
"""

import json
from pathlib import Path

import pytest
import records
from old_data import DATA

RELEASES = {
    file.stem.removeprefix("records-"): json.loads(file.read_text("utf-8")) for file in Path(__file__).parent.glob("records-*.json")
}


def changes(former, present):
    """What keeps two releases with these layouts of a structure from reading each other's data."""
    if present is None:
        return "is gone"
    if "prefixItems" not in former:
        return "" if present == former else "has other fields"
    count = len(former["prefixItems"])
    if present["prefixItems"][:count] != former["prefixItems"]:
        return "has other fields than it had, or in another order"
    if present["minItems"] > former["minItems"]:
        return "needs fields that had a default, or were not there"
    return "" if len(present["prefixItems"]) == count else "has more fields"


def tag_of(layout):
    """The tag with which a record begins; empty for a part of one. No former release could read a record with a new tag."""
    return tuple(layout.get("prefixItems", [{}])[0].get("enum", ()))


@pytest.mark.parametrize("what", records.VERSIONS)
@pytest.mark.parametrize("commit", RELEASES)
def test_a_stored_layout_changes_with_its_version_alone(commit, what):
    release = RELEASES[commit][what]
    present = records.stored()[what]
    found = {name: reason for name, former in release["layouts"].items() if (reason := changes(former, present.get(name)))}
    if release["version"] == records.VERSIONS[what]:  # a later version may add records, and reads the former ones as they are
        by_tag = {tag_of(layout): layout for layout in release["layouts"].values()}
        for name in filter(lambda name: tag_of(present[name]), present.keys() - release["layouts"].keys()):
            former = by_tag.get(tag_of(present[name]))  # a subclass may extend a record, as `Executed` does
            if reason := "is new" if former is None else changes(former, present[name]):
                found[name] = reason
    if any(DATA.glob(f"{commit}-*.tar.xz")):
        found = {name: reason for name, reason in found.items() if reason != "has more fields"}
    assert found == {}, f"{what} need a new version"


FORMER = {"prefixItems": [{"enum": [1]}, {"type": "integer"}], "minItems": 2}
OBJECT = {"properties": {"a": {"type": "integer"}}, "required": ["a"]}


@pytest.mark.parametrize(
    ("former", "present", "expected"),
    [
        (FORMER, FORMER, ""),
        (FORMER, None, "is gone"),
        (FORMER, {"prefixItems": [*FORMER["prefixItems"], {"type": "integer", "default": 0}], "minItems": 2}, "has more fields"),
        (
            FORMER,
            {"prefixItems": [*FORMER["prefixItems"], {"type": "integer"}], "minItems": 3},
            "needs fields that had a default, or were not there",
        ),
        (FORMER, {"prefixItems": [{"enum": [1]}, {"type": "string"}], "minItems": 2}, "has other fields than it had, or in another order"),
        (OBJECT, OBJECT, ""),
        (OBJECT, {"properties": {}, "required": []}, "has other fields"),
    ],
)
def test_the_comparison_finds_what_would_be_misread(former, present, expected):
    assert changes(former, present) == expected
