"""The links and the code blocks of the README and the manual."""

import re
import subprocess
import unittest

from pages import MANUAL, README, ROOT, all_pages, anchors, blocks, links, prose

# test_examples.py runs the first three kinds. tests/deploy runs most of the next two.
SHELL = {"sh", "console", "sh checkout", "sh machines", "crontab"}
OTHER = {"text", "rust", "rust,no_run", "python", "yaml", "toml"}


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

    def test_every_page_is_in_its_index(self):
        indexes = "docs/README.md", "docs/internals/README.md", "docs/internals/protocol.md"
        listed = {(ROOT / index).parent / link for index in indexes for link in links(ROOT / index)}
        self.assertEqual(set(ROOT.glob("docs/*/**/*.md")) - listed, set())

    def test_no_example_escapes_its_test(self):
        for page in [README, *MANUAL]:
            with self.subTest(page=page.name):
                self.assertLessEqual({block.kind for block in blocks(page)}, SHELL | OTHER)
                self.assertEqual(re.findall(r"\n\n {4,}\S.*", prose(page)), [], "use a fence")
                for block in blocks(page):
                    unquoted = re.sub(r"'.*'", "", block.text)
                    hides = block.kind.startswith("sh") and "&&" in unquoted
                    self.assertFalse(hides, "`set -e` ignores a failure before &&")
