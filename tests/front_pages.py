"""Checks what rustdoc has generated for the two client libraries.

usage: python3 tests/front_pages.py target/doc

A front page lists few names, modules and macros included, and its text links the main ten.
Rustdoc drops a link to a hidden item without a warning, so this looks for those too.
"""

import re
import sys
from pathlib import Path

MAX_NAMES = 35
MAIN_TYPES = {
    "client": "Application Client ClientConfig ClientError Delivered Message Outcome Pending "
    "Reply Subscription",
    "coordination_client": "Batch Coordination Entry Error Key Lease Lock Range Space Watch",
}
# These link to other crates. With --no-deps, such a link exists only if its crate came first.
UNCHECKED_PAGES = ["coordination_client/raw/*", "struct.SpaceKey.html", "struct.Bytes.html"]


def front_page_problems(folder, main_types):
    text, _, lists = (folder / "index.html").read_text().partition('<dl class="item-table')
    names = len(re.findall(r"<dt[ >]", lists))
    if names == 0:
        yield "found no names on the front page; adapt this script to rustdoc's HTML"
    if names > MAX_NAMES:
        yield f"the front page has {names} names, over {MAX_NAMES}; move some into a module"
    for name in main_types:
        links = re.findall(rf'href="((?:\w+/)*\w+\.{name}\.html)"', text)
        if not any((folder / link).exists() for link in links):
            yield f"the text of the front page does not link {name}"


def dropped_links(folder):
    for page in sorted(folder.rglob("*.html")):
        if any(page.match(pattern) for pattern in UNCHECKED_PAGES):
            continue
        # The implementations of traits bring the documentation of other projects.
        text = re.split(r'id="(?:trait|synthetic)-implementations"', page.read_text())[0]
        for link in re.findall(r'\[<code>[^<]+</code>\]|href="\w+::[\w:]+"', text):
            yield f"{page.relative_to(folder)} has lost the link {link}; link a visible item"


def main():
    problems = []
    for crate, main_types in MAIN_TYPES.items():
        folder = Path(sys.argv[1]) / crate
        found = [*front_page_problems(folder, main_types.split()), *dropped_links(folder)]
        problems += [f"{crate}: {problem}" for problem in found]
    sys.exit("\n".join(problems) or None)


if __name__ == "__main__":
    main()
