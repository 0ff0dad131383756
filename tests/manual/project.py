"""usage: project.py FOLDER

Does in the new FOLDER what a reader of docs/tasks/clients.md does with cargo and an editor. It runs
the page's `sh project` blocks in one shell, and puts its Rust blocks into the project's main.rs. So
the page's code is built with the crate `client` of the last commit as its only dependency.
"""

import re
import shlex
import subprocess
import sys
import textwrap
from pathlib import Path

from pages import ROOT, blocks

PAGE = ROOT / "docs/tasks/clients.md"


def edited(source: str, block: str) -> str:
    """A block replaces the method of the same name. Any other block is added at the end."""
    if not (method := re.match(r"fn \w+\(", block)):
        return source + block
    old = re.search(rf"^    {re.escape(method[0])}.*?^    }}\n", source, re.M | re.S)
    assert old, f"the program has no {method[0]}"
    return source.replace(old[0], textwrap.indent(block, "    "))


def script(project: Path) -> str:
    lines = ["set -eo pipefail", "trap 'echo \"FAILED: $BASH_COMMAND\"' ERR"]
    # The repository's versions of third-party crates are tested, and may be built already.
    lock = shlex.join(["cp", str(ROOT / "Cargo.lock"), str(project)])
    lines.append(f'cargo() {{ [[ $1 != add ]] || {lock}; command cargo "$@"; }}')
    source = ""
    for block in blocks(PAGE):
        if block.kind == "sh project":
            lines.append(block.text.replace("URL", shlex.quote(ROOT.as_uri())))
        elif block.kind == "rust":
            source = edited(source, block.text)
            main_rs = shlex.quote(str(project / "src/main.rs"))
            lines.append(f"cat >{main_rs} <<'END'\n{source}END")
    return "\n".join(lines)


def main(folder: Path) -> None:
    folder.mkdir()
    # With this variable, cargo would put the program elsewhere than the page says.
    shell = ["env", "--unset=CARGO_TARGET_DIR", "CARGO_TERM_QUIET=true", "bash", "-c"]
    done = subprocess.run([*shell, script(folder / "ledger")], cwd=folder, check=False)
    sys.exit(done.returncode)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
