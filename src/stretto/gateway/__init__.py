"""`stretto gateway`: a cluster's service over HTTP. It is an ordinary client, and submits each call once.

server                        listens, routes, and drains
json_api, openapi, arguments  the routes for any language
msgpack_api                   the routes for `stretto.client.http`
access, bodies, responses     who may call, what a request may hold, and errors
streams, backend              events, and the connection to the replicas
"""
