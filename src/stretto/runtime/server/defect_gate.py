"""The refusal of an edit that has defects; see `UserCode.defects`.

Code with defects may already have data, which must stay available without an edit. So a replica starts with such code if that code has
served before: as the active code, with this replica's directory, at a peer that serves now, or as the writer of the backup. Any other
source with defects is an edit. A replica that has no data and finds no serving peer cannot tell, and starts; `stretto begin` refuses it a
new, empty cluster.
"""

from stretto.core.code_names import checksum_of
from stretto.core.config import ClusterConfig
from stretto.core.user_code import UserCode, list_defects
from stretto.runtime.admin.status import ask_present_members, statuses_of


def objection_to_defects(code: UserCode, config: ClusterConfig, stored: str = "") -> str:
    """Why a replica must not start with this code; else empty. `stored`: the fingerprint in its directory, if there is one."""
    if stored == code.fingerprint or checksum_of(code.replaces) == code.checksum or not code.defects():
        return ""
    present, members = ask_present_members(config)
    return _objection(code, {stored, *(peer.fingerprint for peer in statuses_of(members[: present.n]) if peer.has_state)})


def objection_to_restore(code: UserCode, layout: bytes) -> str:
    """Why this code must not restore a backup with this layout; else empty. Backups from before release 0.9 do not name their code."""
    return _objection(code, {code.writer_of(layout)})


def _objection(code: UserCode, served: set[str]) -> str:
    if served <= {""} or code.fingerprint in served or code.accepts_edit or not code.defects():
        return ""
    return (
        f"the edited code has {list_defects(code.defects())} The data is intact. Correct the code, or undo the edit. To go back to code"
        f" that has served before, start once with STRETTO_ACCEPT_EDIT={code.fingerprint}"
    )
