"""Prints how many tokens the given Rust files and shell scripts have, for .ci/trusted-base.

Comments, imports and tests do not count. So neither a layout nor a further file costs anything.
"""

import sys
from pathlib import Path

import tree_sitter_bash
import tree_sitter_rust
from tree_sitter import Language, Node, Parser

RUST = Parser(Language(tree_sitter_rust.language()))
SHELL = Parser(Language(tree_sitter_bash.language()))


def is_for_tests(node: Node) -> bool:
    """Whether this is the attribute `#[cfg(test)]`, or what it applies to."""
    before = node.prev_sibling
    if before is not None and before.type == "attribute_item" and is_for_tests(before):
        return True
    return bool(node.text == b"#[cfg(test)]")


def rust_tokens(node: Node) -> int:
    """A literal is one token. Commas do not count, because rustfmt adds them to long lists."""
    is_free = node.type in ("line_comment", "block_comment", "use_declaration", ",")
    names_a_file = node.type == "mod_item" and node.child_by_field_name("body") is None
    if is_free or names_a_file or is_for_tests(node):
        return 0
    if not node.children or node.type.endswith("_literal"):
        return 1
    return sum(map(rust_tokens, node.children))


def shell_tokens(node: Node) -> int:
    """Text counts by its words, because it may be another script or a firewall's rules."""
    if node.type == "comment":
        return 0
    if not node.children or node.type == "heredoc_body":
        return len((node.text or b"").split())
    return sum(map(shell_tokens, node.children))


def tokens(path: Path) -> int:
    if path.suffix == ".rs":
        return rust_tokens(RUST.parse(path.read_bytes()).root_node)
    return shell_tokens(SHELL.parse(path.read_bytes()).root_node)


if __name__ == "__main__":
    print(sum(tokens(Path(name)) for name in sys.argv[1:]))
