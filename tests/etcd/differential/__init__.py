"""Sends the same seeded requests to etcd and to two front ends, and compares what comes back.

| module | purpose |
|---|---|
| `wire` | etcd's messages as dictionaries |
| `stores` | starts etcd and front ends, and calls them |
| `generator` | makes the requests |
| `watches` | records what the watches of one stream get |
| `known` | the table of differences that are meant |
| `comparison` | one run |
"""
