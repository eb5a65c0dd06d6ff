"""The start rules for code: whether a replica may go on from its data with the installed files.

These pure functions decide for every host. So the simulator checks the rules that are deployed.
"""

from stretto.core.user_code import EditableReplica


def methods_without_effects(node: EditableReplica) -> list[str]:
    """The methods whose calls other code has executed at this start, if no stored write digest confirms what they have stored.

    The log of release 0.9 has no effects. After its orderly stop, a majority has committed the calls that remain, and its data prevails.
    """
    return [] if node.edit_check.was_stopped_cleanly else node.edit_check.edited_methods()
