"""Derives a book's table of contents from its index page, so that there is only one list to keep.

The headings of the index become the parts of the book. A page that has a folder of the same name,
as `protocol.md` has, is in turn the index of the pages in that folder.
"""

import re
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import NamedTuple

from pages import prose

# An entry is a numbered item, or the first cell of a table's row. Other links are only mentions.
ENTRY = re.compile(r"\d+\. .*|\|[^|]*")
LINKED_PAGE = re.compile(r"\[([^]]+)\]\(([^)#\s]+)")
# The header of a table such as "| to operate | read it to |" divides its section.
PURPOSE = re.compile(r"\| (to [^|]*) \|")


class Chapter(NamedTuple):
    page: Path
    label: str
    part: str = ""
    depth: int = 0


def title(page: Path) -> str:
    """A page's first heading."""
    heading = re.search(r"^# (.*)$", prose(page), re.MULTILINE)
    return heading[1] if heading else page.name


def entries(index: Path) -> Iterator[Chapter]:
    """Yields the pages that an index lists, and then all pages that it mentions."""
    section = part = ""
    for line in prose(index).splitlines():
        if line.startswith("## "):
            section = part = line.removeprefix("## ")
        elif purpose := PURPOSE.match(line):
            part = f"{section}: {purpose[1]}"
        elif entry := ENTRY.match(line):
            for label, name in LINKED_PAGE.findall(entry[0]):
                yield Chapter((index.parent / name).resolve(), label, part)
    for _, name in LINKED_PAGE.findall(prose(index)):
        page = (index.parent / name).resolve()
        # The words of a mention fit their sentence, and not a table of contents.
        if page.suffix == ".md" and page.is_file():
            yield Chapter(page, title(page), "Other pages")


def chapters(index: Path, pages: Collection[Path]) -> list[Chapter]:
    """Those of `pages` to which the index leads, in its order, and without the index itself."""
    found: dict[Path, Chapter] = {}
    for chapter in entries(index):
        page = chapter.page
        if page == index or page not in pages or page in found:
            continue
        found[page] = chapter
        children = [child for child in pages if child.parent == page.with_suffix("")]
        for child in chapters(page, children):
            found.setdefault(child.page, child._replace(part=chapter.part, depth=child.depth + 1))
    return list(found.values())
