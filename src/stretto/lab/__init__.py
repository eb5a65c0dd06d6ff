"""The laboratory: what proves and measures Stretto. No replica and no client needs any of it.

simulation, exploration, fuzzing    nodes in virtual time; through every order of events; many runs with random faults
diagram                             space-time diagrams of simulated runs
verify, mutants                     checkers of what was seen; planted bugs, which show that they see
torture, testbed, packets           real faults on real processes; real switches; a model of them, packet by packet
bench, calibration, reproduction    load and figures; what the runtime costs here; the experiments of the papers
demo, cli                           `stretto demo`; the commands of all of these
"""
