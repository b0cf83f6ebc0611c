"""Seconds without writes after ordinary faults, under Redis Sentinel and under cfgserver, with no setting on either side.

    run          the description of a run, and its outcome
    deployment   three hosts with a node and an instance each, and a client on a fourth
    faults       the rows of the table, with their targets
    __main__     one run, inside its namespaces
    runner       starts runs concurrently
    report       prints the table, and checks the targets

No figure depends on cfgserver's own status, events or logs.
"""
