"""The commands that a gateway answers itself, such as CLIENT, INFO, ACL and SUBSCRIBE.

A handler reaches replicated data only by a call to the cluster.
"""
