"""usage: books.py FOLDER

Builds the manual into FOLDER, and the internals into FOLDER/internals, with the `mdbook` on the
PATH. It replaces what an earlier run has left there. `.ci/books` calls it.

mdBook wants a SUMMARY.md, and knows nothing outside its own folder. The pages must stay where they
are, because messages name their paths. So mdBook gets a temporary copy, with a derived summary and
with links that fit the built books. Each file outside docs to which a link leads becomes a page in
FOLDER/repository, so that FOLDER is complete wherever it is copied to.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from contents import Chapter, chapters, title
from pages import FENCE, INDEX, MANUAL, ROOT

DOCS = ROOT / "docs"
SETTINGS = Path(__file__).with_name("book.toml")
PICTURES = {".png", ".svg", ".jpg"}
# Code comes first among the alternatives, so that what looks like a link in it stays as it is.
CODE_OR_LINK = re.compile(rf"{FENCE.pattern}|`[^`]*`|\]\((?P<link>[^)\s]+)\)", re.MULTILINE)
REPOSITORY_INDEX = """\
# Files of the repository

These are copies of the files to which [the manual](../index.md) and
[the internals](../internals/index.md) link.
"""


class Book(NamedTuple):
    index_page: Path
    pages: list[Path]


BOOKS = [
    Book(INDEX, MANUAL),
    Book(DOCS / "internals/README.md", sorted(DOCS.glob("internals/**/*.md"))),
]


def unlisted(book: Book) -> list[Path]:
    """The pages that are missing from the book's table of contents."""
    listed = {chapter.page for chapter in chapters(book.index_page, book.pages)}
    return sorted(set(book.pages) - listed - {book.index_page})


def place(source: Path) -> Path:
    """Where a file or folder of the repository is in the copy that mdBook reads."""
    if source.is_relative_to(DOCS) and source.suffix in {".md", *PICTURES}:
        path = source.relative_to(DOCS)
        return path.with_name("index.md") if path.name == "README.md" else path
    path = "repository" / source.relative_to(ROOT)
    # The whole name stays, so that `a.rs`, `a.md` and a folder `a` get different pages.
    return path if source.suffix in PICTURES else path.with_name(f"{path.name}.md")


def as_markdown(source: Path) -> str:
    """A page as it is, a folder as a list of links, and any other file as a block of code."""
    heading = f"# `{source.relative_to(ROOT)}`\n\n"
    if source.is_dir():
        listing = subprocess.check_output(["git", "ls-files"], cwd=source, text=True)
        names = sorted({path.split("/")[0] for path in listing.splitlines()})
        return heading + "".join(f"* [`{name}`]({source.name}/{name})\n" for name in names)
    text = source.read_text(encoding="utf-8")
    if source.suffix == ".md":
        return text
    fence = "```" + max(re.findall("`+", text), key=len, default="")
    return f"{heading}{fence}{source.suffix[1:]}\n{text}\n{fence}\n"


def relink(source: Path, text: str) -> tuple[str, list[Path]]:
    """Points a page's links at the places in the copy. Also returns the files that they name."""
    targets = []

    def replace(found: re.Match[str]) -> str:
        name, mark, anchor = (found["link"] or "").partition("#")
        target = (source.parent / name).resolve()
        # A broken link stays as it is, and the check of the built pages reports it.
        if not name or not target.exists() or ROOT not in target.parents:
            return found[0]
        targets.append(target)
        return f"]({os.path.relpath(place(target), place(source).parent)}{mark}{anchor})"

    return CODE_OR_LINK.sub(replace, text), targets


def copy_sources(copy: Path) -> set[Path]:
    """Copies the books' pages, and all that links lead to from there. Returns what it copied."""
    waiting = [page for book in BOOKS for page in book.pages]
    copied = set()
    while waiting:
        source = waiting.pop()
        if source in copied:
            continue
        copied.add(source)
        destination = copy / place(source)
        destination.parent.mkdir(parents=True, exist_ok=True)
        if source.suffix in PICTURES:
            shutil.copyfile(source, destination)
            continue
        text = as_markdown(source)
        if source.is_dir() or source.suffix == ".md":
            text, targets = relink(source, text)
            waiting += targets
        destination.write_text(text, encoding="utf-8")
    return copied


def summary(folder: Path, name: str, contents: list[Chapter]) -> str:
    """The SUMMARY.md of the book that is in `folder` of the copy."""
    lines = ["# Summary", "", f"[{name}](index.md)", ""]
    part = ""
    for chapter in contents:
        if chapter.part != part:
            part = chapter.part
            lines += ["", f"# {part}", ""]
        path = place(chapter.page).relative_to(folder)
        lines.append(f"{'  ' * chapter.depth}- [{chapter.label}]({path})")
    return "\n".join(lines) + "\n"


def run_mdbook(sources: Path, name: str, destination: Path) -> None:
    """Builds one book. A warning fails too, because text such as `<name>` vanishes with one."""
    shutil.copyfile(SETTINGS, sources / "book.toml")
    settings = {"MDBOOK_BOOK__TITLE": name, "MDBOOK_LOG": "warn"}
    command = ["mdbook", "build", str(sources), "--dest-dir", str(destination)]
    done = subprocess.run(command, env=os.environ | settings, stderr=subprocess.PIPE, text=True)
    if done.returncode != 0 or done.stderr:
        sys.exit(f'mdbook objects to "{name}":\n{done.stderr}')


def build(output: Path) -> None:
    for book in BOOKS:
        for page in unlisted(book):
            index = book.index_page.relative_to(ROOT)
            sys.exit(f"{page.relative_to(ROOT)} is in no table of contents; list it in {index}")
    with tempfile.TemporaryDirectory() as temporary:
        copy = Path(temporary, "copy")
        copied = copy_sources(copy)
        (copy / "repository/index.md").write_text(REPOSITORY_INDEX, encoding="utf-8")
        pages = {page for book in BOOKS for page in book.pages}
        files = sorted(file for file in copied - pages if file.suffix not in PICTURES)
        volumes = [
            (
                place(book.index_page).parent,
                title(book.index_page),
                chapters(book.index_page, book.pages),
            )
            for book in BOOKS
        ]
        appendix = [Chapter(file, f"`{file.relative_to(ROOT)}`") for file in files]
        volumes.append((Path("repository"), "Files of the repository", appendix))
        # mdBook empties its destination, so the manual must come before the folders inside it.
        for number, (folder, name, contents) in enumerate(volumes):
            sources = Path(temporary, str(number))
            shutil.copytree(copy / folder, sources / "src")
            listing = summary(folder, name, contents)
            (sources / "src/SUMMARY.md").write_text(listing, encoding="utf-8")
            run_mdbook(sources, name, output / folder)


if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    folder = Path(sys.argv[1]).resolve()
    if any(folder.glob("*")) and not (folder / ".nojekyll").exists():  # mdBook writes that file.
        sys.exit(f"{folder} holds other files than a book, which would be lost; name a new folder")
    build(folder)
