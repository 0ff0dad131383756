"""What python/tests, tests/browser, tests/etcd and bench share: commands, ports and bounded waits.

Each of them has one module that adds this package's folder to `sys.path` and chooses the timeouts.
They run in different environments, so use only the standard library of Python 3.10 here.
"""
