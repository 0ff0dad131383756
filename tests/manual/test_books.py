"""How the books get their contents and links, and that the check of the built pages can fail."""

import tempfile
import unittest
from pathlib import Path

from books import DOCS, Book, relink, unlisted
from contents import chapters
from html_links import broken_links


class Books(unittest.TestCase):
    def folder_with(self, files: dict[str, str]) -> Path:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        for name, text in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text, encoding="utf-8")
        return folder

    def test_the_contents_follow_the_index_and_a_missing_page_is_named(self) -> None:
        index = "See [b](b.md).\n## Tasks\n| to use | x |\n| [a](a.md) | [b](b.md) |\n"
        index += "## Guide\n1. [b](b.md#top)\n"
        files = {"README.md": index, "a.md": "[c](a/c.md)", "a/c.md": "", "b.md": "[d](d.md)"}
        folder = self.folder_with(files | {"d.md": ""})
        book = Book(folder / "README.md", sorted(folder.rglob("*.md")))
        found = [(page.name, part, depth) for page, _, part, depth in chapters(*book)]
        expected = [("a.md", "Tasks: to use", 0), ("c.md", "Tasks: to use", 1)]
        self.assertEqual(found, [*expected, ("b.md", "Guide", 0)])
        self.assertEqual(unlisted(book), [folder / "d.md"])

    def test_links_are_adapted_and_code_is_not(self) -> None:
        code = "`[a](../README.md)`\n```text\n[a](../README.md)\n```\n"
        text = code + "[`a`](../README.md#guide) [b](../../Cargo.toml) [c](gone.md) [d](#top)"
        adapted = "[`a`](../index.md#guide) [b](../repository/Cargo.toml.md) [c](gone.md) [d](#top)"
        self.assertEqual(relink(DOCS / "internals/chat.md", text)[0], code + adapted)

    def test_each_kind_of_broken_link_is_found(self) -> None:
        good = ["b/c.html#there", "#here", "https://example.org/x"]
        bad = ["gone.html", "b/c.html#here", "#there", "b", "../outside.html"]
        page = '<h1 id="here"></h1><img src="gone.svg">'
        page += "".join(f'<a href="{link}"></a>' for link in good + bad)
        files = {"book/a.html": page, "book/b/c.html": '<p id="there">', "outside.html": ""}
        faults = broken_links(self.folder_with(files) / "book")
        self.assertEqual([fault.split()[1] for fault in faults], ["gone.svg", *bad])

    def test_an_empty_folder_does_not_pass(self) -> None:
        self.assertTrue(broken_links(self.folder_with({})))
