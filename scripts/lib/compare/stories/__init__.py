"""Failure stories, run on real processes under Redis Sentinel and under cfgserver, and judged by what an application sees.

    catalog      the stories, written as steps on a deployment
    deployment   three nodes, one group (instance) and an application (client, workloads)
    planes       a cluster from `cfgserver init`, and other variants of the two systems
    outcome      the result of one run
    verdict      compares the two outcomes of a story
    runner       runs stories concurrently
    report       prints the table

No verdict depends on cfgserver's own status, events or logs.
"""
