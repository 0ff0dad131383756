"""Runs each test of rust/client.rs, whose program is `RUST_TESTS`."""

import os

from harness import Suite, run

PROGRAM = os.environ["RUST_TESTS"]


class Rust(Suite):
    def check(self, name):
        self.assertIn(" 1 passed", run(PROGRAM, "--exact", name))


for line in run(PROGRAM, "--list", "--format=terse").splitlines():
    name = line.removesuffix(": test")
    setattr(Rust, f"test_{name}", lambda self, name=name: self.check(name))
