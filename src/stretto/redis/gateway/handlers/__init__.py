"""The commands that a gateway handles itself, such as CLIENT, INFO, ACL and SUBSCRIBE.

A handler reaches replicated data only by a call to the cluster. Importing this package registers
the handlers in `command_table.OWN`, in the order in which COMMAND lists them.
"""

from stretto.redis.gateway.handlers import acl, client, pubsub

# isort: split
from stretto.redis.gateway.handlers import general

__all__ = ["acl", "client", "general", "pubsub"]
