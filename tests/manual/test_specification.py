"""The specification's rules and sections can be found, and its core can be read in an hour."""

import re
import unittest
from collections import Counter

from pages import ROOT, links, prose

ENTRY = ROOT / "docs/internals/protocol.md"
LAYERS = sorted(ROOT.glob("docs/internals/protocol/*.md"))
MAX_CORE_WORDS = 9000
# A heading "V2: ...", or a list item that begins with the rule's name in bold.
DEFINITION = re.compile(r"^(?:#+ |\* \*\*)([A-Z]{1,2}\d+)[:.,*]", re.MULTILINE)
# A row of the entry page: the link in its first cell, and its third cell.
ROW = re.compile(r"^\| \[.*?\]\((protocol/[a-z-]+\.md)\) \|.*\|(.*)\|$", re.MULTILINE)


def defined_rules():
    """Each definition of a rule, as its name and its page."""
    return [(rule, page) for page in LAYERS for rule in DEFINITION.findall(prose(page))]


def rules_in(cell):
    """The rules that a text such as "R9 to R11, P8" names."""
    for family, first, last in re.findall(r"([A-Z]+)(\d+)(?: to \1(\d+))?", cell):
        for number in range(int(first), int(last or first) + 1):
            yield f"{family}{number}"


class Specification(unittest.TestCase):
    def test_every_rule_is_defined_once(self):
        counts = Counter(rule for rule, _ in defined_rules())
        self.assertGreater(len(counts), 150)
        self.assertEqual([rule for rule, count in counts.items() if count > 1], [])

    def test_the_entry_page_leads_to_every_rule(self):
        rows = ROW.findall(prose(ENTRY))
        listed = [(rule, ENTRY.parent / link) for link, cell in rows for rule in rules_in(cell)]
        self.assertCountEqual(listed, defined_rules())

    def test_the_entry_page_leads_to_every_section(self):
        # test_pages.py checks that these headings exist.
        linked = {int(number) for link in links(ENTRY) for number in re.findall(r"#(\d+)-", link)}
        self.assertEqual(linked, set(range(1, 13)))

    def test_the_core_can_be_read_in_an_hour(self):
        table = prose(ENTRY).split("\n## The core\n")[1].split("\n## ")[0]
        core = [ENTRY.parent / link for link, _ in ROW.findall(table)]
        self.assertTrue(core)
        words = sum(len(page.read_text(encoding="utf-8").split()) for page in core)
        self.assertLessEqual(words, MAX_CORE_WORDS, "move details to a later layer; do not squeeze")
