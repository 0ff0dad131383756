"""The links, code blocks and tables of the README and the manual, and the bounds of the guide."""

import re
import subprocess
import unittest

import project
from books import BOOKS, unlisted
from pages import GUIDE, MANUAL, README, ROOT, all_pages, anchors, blocks, links, prose

# test_examples.py runs the first three kinds. tests/deploy runs most of the next two, and
# project.py the last.
SHELL = {"sh", "console", "sh checkout", "sh machines", "crontab", "sh project"}
OTHER = {"text", "rust", "rust,no_run", "python", "yaml", "toml"}

# A figure such as "0.3 s" is no release, and neither is a part of an address.
OLD_RELEASE = re.compile(
    r"(?<![\d.])0\.[1-4]\.0(?!\.?\d)|e720b25|937869b|b4d88ef"
    r"|\b(?:releases?|versions?|DifATo|since|before|until|from|of|in)\s+0\.[1-4]"
    r"(?!\.?\d|\s*(?:[mµ]?s|seconds|[KMG]i?B|times)\b|\s*%)",
    re.IGNORECASE,
)
ITALICS = re.compile(r"(?<![*\w])\*(\w[\w ]*)\*")


def displayed(markdown):
    """The text without link targets and without the marks for code and emphasis."""
    return re.sub(r"[`*]", "", re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", markdown))


class Pages(unittest.TestCase):
    def assert_leads_somewhere(self, source, start, link):
        name, _, anchor = link.partition("#")
        target = start / name if name else source
        with self.subTest(source=str(source.relative_to(ROOT)), link=link):
            self.assertTrue(target.exists(), "there is no such file")
            self.assertTrue(not anchor or anchor in anchors(target), "there is no such heading")

    def test_every_link_leads_somewhere(self):
        found = [(page, link) for page in all_pages() for link in links(page)]
        self.assertGreater(len(found), 100)
        for page, link in found:
            self.assert_leads_somewhere(page, page.parent, link)

    def test_every_page_that_code_names_exists(self):
        search = ["git", "grep", "-oIE", r"docs/[a-z/-]+\.md(#[a-z-]+)?", "--", ":!*.md"]
        for line in subprocess.check_output(search, cwd=ROOT, text=True).splitlines():
            source, link = line.split(":")
            self.assert_leads_somewhere(ROOT / source, ROOT, link)

    def test_every_page_is_in_the_contents_of_its_book(self):
        for book in BOOKS:
            self.assertEqual(unlisted(book), [], f"list these pages in {book.index_page}")

    def test_no_example_escapes_its_test(self):
        for page in [README, *MANUAL]:
            with self.subTest(page=page.name):
                self.assertLessEqual({block.kind for block in blocks(page)}, SHELL | OTHER)
                self.assertEqual(re.findall(r"\n\n {4,}\S.*", prose(page)), [], "use a fence")
                for block in blocks(page):
                    unquoted = re.sub(r"'.*'", "", block.text)
                    hides = block.kind.startswith("sh") and "&&" in unquoted
                    self.assertFalse(hides, "`set -e` ignores a failure before &&")

    def test_the_page_on_applications_shows_the_example(self):
        """Only the imports differ, because the example is no project of its own."""
        example = (ROOT / "examples/ledger.rs").read_text(encoding="utf-8")
        shown = [block.text for block in blocks(project.PAGE) if block.kind == "rust"][:2]
        start = "/// These two limits"
        self.assertEqual("\n".join(shown).split(start)[1], example.split(start)[1])

    def test_table_rows_are_short(self):
        for page in [README, *MANUAL]:
            rows = re.findall(r"^ *(\|.*)", displayed(prose(page)), re.MULTILINE)
            with self.subTest(page=page.name):
                self.assertEqual([row for row in rows if len(row) > 140], [])

    def test_only_one_page_names_old_releases(self):
        for page in {README, *MANUAL} - {ROOT / "docs/tasks/migrating.md"}:
            with self.subTest(page=page.name):
                self.assertEqual(OLD_RELEASE.findall(page.read_text(encoding="utf-8")), [])


class Guide(unittest.TestCase):
    """The guide sets a term in italics where it explains it."""

    def setUp(self):
        without_code = re.sub(r"`[^`]*`|\]\([^)]*\)", "", " ".join(map(prose, GUIDE)))
        self.text = " ".join(without_code.lower().split())
        self.terms = {found[1]: found.start(1) for found in ITALICS.finditer(self.text)}

    def first_use(self, term):
        found = re.search(rf"\b{re.escape(term)}s?\b", self.text)
        return found and found.start()

    def test_it_is_short(self):
        self.assertCountEqual(GUIDE, ROOT.glob("docs/guide/*.md"))
        self.assertLessEqual(len(GUIDE), 6)
        words = sum(len(page.read_text(encoding="utf-8").split()) for page in GUIDE)
        self.assertLessEqual(words, 5000)
        self.assertLessEqual(len(self.terms), 15)

    def test_each_term_is_explained_at_its_first_use(self):
        self.assertEqual({term: self.first_use(term) for term in self.terms}, self.terms)

    def test_it_uses_no_other_term_of_the_glossary(self):
        ours, _ = prose(ROOT / "docs/reference/glossary.md").split("## Words that etcd also uses")
        glossary = re.findall(r"^\* \*\*(.+?)\*\*", ours.lower(), re.MULTILINE)
        self.assertEqual(set(filter(self.first_use, glossary)), set(self.terms))
