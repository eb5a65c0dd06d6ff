"""The client library, through which programs call a cluster's service."""
