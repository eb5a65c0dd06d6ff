"""A cluster that is offered more than it can do: `stretto bench --overload`.

service, clients   an operation that uses CPU time, and how it is called: through the public API or the Redis gateway
loads, generators  when calls are made, and the processes that make them
calls              the record of a call, and the figures that follow from such records
experiments        the parts of the benchmark
"""
