"""Starts the servers of scripts/bench and scripts/compare, and talks to them.

    resp         connections, and the encoding of requests and replies
    processes    ports, processes, waiting for a condition, and Redis
    planes       nodes of cfgserver or Redis Sentinel
"""
