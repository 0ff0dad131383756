//! Sorted items go in, and the pages of a database come out, from the first to the last.
//!
//! The layout follows from the sizes alone, so each value is read once, when its leaf is written.

use std::io::{self, Write};
use std::ops::Range;

use bytes::BufMut;

use super::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, FREE_LIST, HEADER_BYTES, Header, IS_BUCKET, LEAF, Meta,
};
use crate::limits::{LEAF_BYTES, MAX_CHILDREN, PAGE_BYTES};

/// After the two meta pages. The list is empty.
const FREE_LIST_PAGE: u64 = 2;

/// The contents of a bucket, sorted by key.
pub(crate) trait Items: Send {
    fn count(&self) -> usize;
    fn key(&self, index: usize) -> Vec<u8>;
    fn value_bytes(&self, index: usize) -> usize;
    fn read_value(&self, index: usize, into: &mut [u8]) -> io::Result<()>;
}

/// Keys with their values.
pub(crate) type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

impl Items for Pairs {
    fn count(&self) -> usize {
        self.len()
    }

    fn key(&self, index: usize) -> Vec<u8> {
        self[index].0.clone()
    }

    fn value_bytes(&self, index: usize) -> usize {
        self[index].1.len()
    }

    fn read_value(&self, index: usize, into: &mut [u8]) -> io::Result<()> {
        into.copy_from_slice(&self[index].1);
        Ok(())
    }
}

/// A database whose pages have their numbers.
pub(crate) struct Layout {
    /// By their pages. The last has the buckets.
    trees: Vec<Tree>,
    meta: Meta,
}

impl Layout {
    pub(crate) fn new(mut buckets: Vec<(&str, Box<dyn Items>)>) -> io::Result<Layout> {
        buckets.sort_by_key(|(name, _)| *name);
        let (mut trees, mut named, mut page) = (Vec::new(), Pairs::new(), FREE_LIST_PAGE + 1);
        for (name, items) in buckets {
            let (tree, mut value) = (Tree::new(items, 0, page), vec![0; BUCKET_BYTES]);
            match &tree.nodes[..] {
                // As in bbolt, a small bucket has no page of its own.
                [only] if only.bytes <= PAGE_BYTES / 4 => value.extend(tree.encode(only, 0)?),
                _ => {
                    (&mut value[..]).put_u64_le(tree.root().page);
                    page = tree.root().end();
                    trees.push(tree);
                }
            }
            named.push((name.into(), value));
        }
        let top = Tree::new(Box::new(named), IS_BUCKET, page);
        let meta = Meta {
            page_bytes: PAGE_BYTES as u64,
            root: top.root().page,
            free_list: FREE_LIST_PAGE,
            pages: top.root().end(),
            transaction: 0,
        };
        trees.push(top);
        Ok(Layout { trees, meta })
    }

    pub(crate) fn size(&self) -> u64 {
        self.meta.pages * self.meta.page_bytes
    }

    pub(crate) fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let mut write = |mut bytes: Vec<u8>| {
            bytes.resize(bytes.len().next_multiple_of(PAGE_BYTES), 0);
            out.write_all(&bytes)
        };
        for page in [0, 1] {
            // The parity of a transaction names its meta page.
            write(Meta { transaction: page, ..self.meta }.encode(page))?;
        }
        let free = Header { page: FREE_LIST_PAGE, kind: FREE_LIST, count: 0, further_pages: 0 };
        write(free.encode())?;
        for tree in &self.trees {
            tree.nodes.iter().try_for_each(|node| write(tree.encode(node, node.page)?))?;
        }
        Ok(())
    }
}

struct Node {
    kind: u16,
    page: u64,
    bytes: usize,
    /// The indexes of a leaf's items, or of a branch's children among the nodes.
    parts: Range<usize>,
    /// The index of the first item below it.
    first_item: usize,
}

impl Node {
    fn end(&self) -> u64 {
        self.page + self.bytes.div_ceil(PAGE_BYTES) as u64
    }
}

struct Tree {
    items: Box<dyn Items>,
    /// Those of every item.
    flags: u32,
    /// Level by level, from the leaves to the root.
    nodes: Vec<Node>,
}

impl Tree {
    fn new(items: Box<dyn Items>, flags: u32, first_page: u64) -> Tree {
        let mut tree = Tree { items, flags, nodes: Vec::new() };
        tree.add_leaves(first_page);
        let mut level = 0..tree.nodes.len();
        while level.len() > 1 {
            tree.add_branches(level.clone());
            level = level.end..tree.nodes.len();
        }
        tree
    }

    fn root(&self) -> &Node {
        self.nodes.last().expect("a tree has a leaf")
    }

    fn add_leaves(&mut self, mut page: u64) {
        let (items, mut next) = (&self.items, 0);
        while next < items.count() || self.nodes.is_empty() {
            let (first_item, mut bytes) = (next, HEADER_BYTES);
            while next < items.count() && bytes < LEAF_BYTES {
                bytes += ELEMENT_BYTES + items.key(next).len() + items.value_bytes(next);
                next += 1;
            }
            let leaf = Node { kind: LEAF, page, bytes, parts: first_item..next, first_item };
            page = leaf.end();
            self.nodes.push(leaf);
        }
    }

    /// Divides the level evenly, because bbolt panics at a branch with one child.
    fn add_branches(&mut self, level: Range<usize>) {
        let count = level.len().div_ceil(MAX_CHILDREN);
        let start = |branch: usize| level.start + branch * level.len() / count;
        for branch in 0..count {
            let parts = start(branch)..start(branch + 1);
            let children = &self.nodes[parts.clone()];
            let size = |child: &Node| ELEMENT_BYTES + self.items.key(child.first_item).len();
            let bytes = HEADER_BYTES + children.iter().map(size).sum::<usize>();
            let (page, first_item) = (self.root().end(), children[0].first_item);
            self.nodes.push(Node { kind: BRANCH, page, bytes, parts, first_item });
        }
    }

    fn encode(&self, node: &Node, page: u64) -> io::Result<Vec<u8>> {
        let (count, further_pages) = (node.parts.len(), (node.end() - node.page - 1) as u32);
        let mut out = Header { page, kind: node.kind, count: count as u16, further_pages }.encode();
        out.resize(node.bytes, 0);
        let (mut elements, data) = out[HEADER_BYTES..].split_at_mut(count * ELEMENT_BYTES);
        let mut used = 0;
        for part in node.parts.clone() {
            let offset = (elements.len() + used) as u32;
            let child = (node.kind == BRANCH).then(|| &self.nodes[part]);
            let key = self.items.key(child.map_or(part, |child| child.first_item));
            (&mut data[used..]).put_slice(&key);
            used += key.len();
            if let Some(child) = child {
                elements.put_u32_le(offset);
                elements.put_u32_le(key.len() as u32);
                elements.put_u64_le(child.page);
                continue;
            }
            let value_bytes = self.items.value_bytes(part);
            self.items.read_value(part, &mut data[used..used + value_bytes])?;
            used += value_bytes;
            for number in [self.flags, offset, key.len() as u32, value_bytes as u32] {
                elements.put_u32_le(number);
            }
        }
        Ok(out)
    }
}
