"""Jepsen's set test on real processes: clients add unique numbers to one set during network partitions, and the set is read at the end.

    layouts      where the instances and the nodes run, and which hosts are cut off
    run          the description of a run, and its outcome
    network      pretend hosts on loopback addresses, and the cuts between them
    clients      the writers on each host, and the probe of each instance
    ledger       what the clients were told, and the figures that follow from it
    deployment   three nodes, one group and the clients on those hosts
    faults       the partition of a layout, and random faults
    __main__     one run, inside its namespaces
    runner       starts runs concurrently, and judges their outcomes
    report       prints the table

No figure depends on cfgserver's own status, events or logs.
"""
