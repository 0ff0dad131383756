"""usage: html_links.py FOLDER

Fails if a link or picture of the HTML pages in FOLDER leads to no file there, or to no anchor.
test_pages.py checks the Markdown, but mdBook has its own rules for anchors and names of files.
Links to the web are not followed.
"""

import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """The anchors and links of one HTML file."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: list[str] = []
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src"):
                self.links.append(value)


def broken_links(folder: Path) -> list[str]:
    """Describes each broken link in one line."""
    folder = folder.resolve()
    pages = {path: Page(path) for path in sorted(folder.rglob("*.html"))}
    if not pages:
        return [f"{folder} has no pages"]
    faults = []
    for path, page in pages.items():
        for link in dict.fromkeys(page.links):
            url = urlsplit(link)
            if url.scheme or url.netloc:
                continue
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            anchors = pages[target].anchors if target in pages else set()
            if not target.is_relative_to(folder):
                fault = "leads out of the books"
            elif not target.is_file():
                fault = "leads to no file"
            elif url.fragment and unquote(url.fragment) not in anchors:
                fault = "leads to no anchor"
            else:
                continue
            faults.append(f"{path.relative_to(folder)}: {link} {fault}")
    return faults


if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    if found := broken_links(Path(sys.argv[1])):
        sys.exit("\n".join(found))
