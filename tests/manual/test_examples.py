"""Runs the shell examples of the README and the manual as they are written.

The blocks of one page run in one shell, with /tmp and all processes in namespaces of their own.

* `sh` and `console` blocks run in an empty folder, on a network of their own, after the guide's
  trial cluster has started. Every `sh` command must succeed. A `console` command must print the
  lines below it, in which `...` stands for any text.
* `sh checkout` blocks build or measure. They run in this checkout, and only with CI_LONG=1.
"""

import os
import re
import shlex
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from pages import MANUAL, README, ROOT, blocks

TRIAL_PAGE = ROOT / "docs/guide/try-it.md"
PRELUDE = """
set -eo pipefail
trap 'echo "FAILED: $BASH_COMMAND"' ERR
# A person waits for a server's first line before typing the next command.
mark() { marked=$(stat -c %s /tmp/log); }
await_line() {
    started+=" $!"
    until [[ $(stat -c %s /tmp/log) -gt $marked ]]; do kill -0 $!; sleep 0.05; done
}
"""
JOBS_STILL_RUN = 'for job in $started; do kill -0 "$job"; done\n'


def script_of(block, expected):
    """Shell code for a block. Adds the output that each console command must have."""
    if block.kind != "console":
        server = r"^difato (?:.*\\\n)*.*&(?: +#.*)?$"
        return re.sub(server, r"mark\n\g<0>\nawait_line", block.text, flags=re.MULTILINE)
    script = ""
    for step in re.split(r"^\$ ", block.text, flags=re.MULTILINE)[1:]:
        command, _, output = step.partition("\n")
        script += f"{{ {command}\n}} >/tmp/output-{len(expected)} 2>&1 || true\n"
        expected.append(output)
    return script


def run(folder, script, in_checkout):
    """Runs a script with `folder` as /tmp. Returns its exit code."""
    (folder / "bin").mkdir()
    (folder / "home").mkdir()
    shutil.copy(os.environ["DIFATO"], folder / "bin/difato")
    # They may be in the /tmp that the script does not see.
    for program in "etcd", "etcdctl", "etcdutl":
        if program in script:
            shutil.copy(shutil.which(program), folder / "bin")
    (folder / "script").write_text(PRELUDE + script + JOBS_STILL_RUN)
    unset = ("DIFATO", "CARGO_TARGET_DIR", "CI_LONG")
    env = {name: value for name, value in os.environ.items() if not name.startswith(unset)}
    env |= {"PATH": f"/tmp/bin:{env['PATH']}", "TMPDIR": "/tmp", "CARGO_INSTALL_ROOT": "/tmp/home"}
    unshare = ["unshare", "--mount", "--pid", "--kill-child", "--mount-proc"]
    unshare += ["--map-root-user"] * (os.geteuid() != 0) + ["--net"] * (not in_checkout)
    enter = [["mount", "--rbind", folder, "/tmp"]]
    if not in_checkout:
        env |= {"HOME": "/tmp/home", "XDG_CONFIG_HOME": ""}
        enter += [["ip", "link", "set", "lo", "up"], ["cd", "/tmp/home"]]
    elif ROOT.is_relative_to("/tmp"):
        inner = folder / ROOT.relative_to("/tmp")
        inner.mkdir(parents=True)
        enter.insert(0, ["mount", "--rbind", ROOT, inner])
    steps = [shlex.join(map(str, step)) for step in enter]
    # The first shell stays as the namespace's init, which collects orphans.
    command = [*unshare, "bash", "-c", " && ".join([*steps, "bash /tmp/script; exit"])]
    with (folder / "log").open("a") as log:
        streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
        limit = 7200 if in_checkout else 300
        return subprocess.run(command, cwd=ROOT, env=env, timeout=limit, **streams).returncode


class Examples(unittest.TestCase):
    def check(self, script, expected=(), in_checkout=False):
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            folder.chmod(0o1777)
            try:
                code = run(folder, script, in_checkout)
            except subprocess.TimeoutExpired:
                code = "a time-out"
            log = (folder / "log").read_text(errors="replace")
            if in_checkout:
                print(log)
            self.assertEqual(code, 0, log[-4000:])
            for number, output in enumerate(expected):
                pattern = re.escape(output).replace(re.escape("..."), ".*")
                self.assertRegex((folder / f"output-{number}").read_text(), rf"\A{pattern}\Z")


def add_tests(page):
    trial = next(block for block in blocks(TRIAL_PAGE) if block.kind == "sh")
    quick = [block for block in blocks(page) if block.kind in ("sh", "console") and block != trial]
    slow = [block for block in blocks(page) if block.kind == "sh checkout"]

    def test(self):
        expected = []
        self.check("".join(script_of(block, expected) for block in [trial, *quick]), expected)

    @unittest.skipUnless(os.environ.get("CI_LONG"), "builds or measures; set CI_LONG=1")
    def test_checkout(self):
        self.check("".join(script_of(block, []) for block in slow), in_checkout=True)

    name = re.sub(r"\W", "_", str(page.relative_to(ROOT).with_suffix("")).lower())
    if quick:
        setattr(Examples, f"test_{name}", test)
    if slow:
        setattr(Examples, f"test_checkout_{name}", test_checkout)


for each in [README, *MANUAL]:
    add_tests(each)
