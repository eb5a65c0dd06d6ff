"""`stretto gateway`: a cluster's service over HTTP. It is an ordinary client, and submits each call once.

server, readiness                      listens, routes, drains, and answers probes
json_api, arguments, openapi, schemas  the routes for any language
msgpack_api, pipeline                  the routes for `stretto.client.http`
access, bodies, responses              who may call, what a request may hold, and errors
streams, subscriptions                 events and wakeups
backend                                the connection to the replicas
"""
