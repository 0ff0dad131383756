"""The guide's `sh machines` blocks, for tests/deploy/guide. If STEPS_PAGE names a page, they are
the blocks of that page.

usage: guide_steps.py headings       the heading above each block, one a line
       guide_steps.py commands N     block N, counted from 0
       guide_steps.py check N        compares standard input with the output that the guide shows

That output is the `text` block right after the commands. In it, `...` stands for any text, also of
several lines. White space is not compared, so that the guide may wrap a long line. Neither are
times, sizes, and the columns of `status` that depend on the moment.
"""

import os
import re
import sys

from pages import GUIDE, ROOT

STEP = re.compile(r"^```sh machines\n(.*?)^```\n(?:\n```text\n(.*?)^```$)?", re.M | re.S)
VARIES = re.compile(r"\b\d[\d.]* ?(?:s|min|[KMG]iB)\b|[\d-]+T[\d:]+Z|leads|follows| ago .*")
COLOUR = re.compile(r"\x1b\[[0-9;]*m")


def steps():
    """Yields the heading, the commands and the output of each block."""
    other = os.environ.get("STEPS_PAGE")
    for page in [ROOT / other] if other else GUIDE:
        text = page.read_text(encoding="utf-8")
        for step in STEP.finditer(text):
            heading = re.findall(r"^#+ (.*)$", text[: step.start()], re.M)[-1]
            yield heading, step[1], step[2] or "..."


def comparable(text):
    return "".join(VARIES.sub("?", COLOUR.sub("", text)).split())


def matches(shown, printed):
    """Whether a terminal that got `printed` shows what the guide does."""
    pattern = ".*".join(re.escape(comparable(part)) for part in shown.split("..."))
    return re.fullmatch(pattern, comparable(printed)) is not None


def main(action, number=0):
    headings, commands, outputs = zip(*steps(), strict=True)
    if action == "headings":
        print(*headings, sep="\n")
    elif action == "commands":
        print(commands[int(number)])
    elif not matches(shown := outputs[int(number)], sys.stdin.read()):
        sys.exit(f"FAILED: the guide shows another output:\n{shown}")


if __name__ == "__main__":
    main(*sys.argv[1:])
