"""Reads the Markdown pages of this repository: their code blocks, headings and links."""

import re
import subprocess
import textwrap
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
README = ROOT / "README.md"
INDEX = ROOT / "docs/README.md"
MANUAL = sorted(set(ROOT.glob("docs/**/*.md")) - set(ROOT.glob("docs/internals/**/*.md")))
FENCE = re.compile(r"^( *)```(.*)\n((?s:.*?))^\1```$", re.MULTILINE)


class Block(NamedTuple):
    """A code block. Its kind is the text after the opening fence."""

    kind: str
    text: str


def all_pages() -> list[Path]:
    """Every Markdown file of the repository."""
    listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "*.md"]
    return [ROOT / name for name in subprocess.check_output(listing, cwd=ROOT, text=True).split()]


def blocks(page: Path) -> list[Block]:
    """A page's code blocks, in order."""
    found = FENCE.findall(page.read_text(encoding="utf-8"))
    return [Block(kind, textwrap.dedent(text)) for _, kind, text in found]


def prose(page: Path) -> str:
    """A page without its code blocks."""
    return FENCE.sub("", page.read_text(encoding="utf-8"))


def anchors(page: Path) -> set[str]:
    """The names by which links refer to a page's headings."""
    headings = re.findall(r"^#+ (.*)$", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def links(page: Path) -> list[str]:
    """The targets of a page's links and pictures, except those on the web."""
    return [link for link in re.findall(r"\]\(([^)\s]+)\)", prose(page)) if "://" not in link]


# The guide's pages, in the order of the index.
GUIDE = [INDEX.parent / link for link in links(INDEX) if link.startswith("guide/")]
