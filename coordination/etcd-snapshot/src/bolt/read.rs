//! Any bytes go in, and the keys and values of a bucket come out.
//!
//! A walk reads no more pages than the file has, and no byte of a node twice. So its time is linear
//! in the size of the file, even if pages form a cycle.

use bytes::{Buf, Bytes};

use super::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, Header, IS_BUCKET, LEAF, MAGIC, META_BYTES,
    Meta,
};
use crate::Source;
use crate::error::{Error, Result, foreign, intact};
use crate::limits::{MAX_BRANCH_BYTES, MAX_DEPTH, MAX_LEAF_BYTES, PAGE_SIZES};

const BAD_META: &str = "its first pages are invalid";
const BAD_PAGE: &str = "a page is invalid";
const BAD_TREE: &str = "its pages do not form a tree";

pub(crate) struct Database<S> {
    pub(crate) source: S,
    meta: Meta,
}

impl<S: Source> Database<S> {
    /// Reads only the first two pages.
    pub(crate) fn open(source: S) -> Result<Database<S>> {
        let size = source.size()?;
        let mut start = vec![0; size.min(*PAGE_SIZES.start()) as usize];
        source.fill(0, &mut start)?;
        if !start.get(HEADER_BYTES..).is_some_and(|it| it.starts_with(&MAGIC.to_le_bytes())) {
            return Err(foreign(&start));
        }
        let at_least =
            |bytes| if size < bytes { Err(Error::Truncated(size, bytes)) } else { Ok(()) };
        at_least((HEADER_BYTES + META_BYTES) as u64)?;
        let first = Meta::decode(&start).ok_or(Error::Damaged(BAD_META))?;
        intact(PAGE_SIZES.contains(&first.page_bytes), BAD_META)?;
        at_least(first.pages.max(2).saturating_mul(first.page_bytes))?;
        source.fill(first.page_bytes, &mut start)?;
        let second = Meta::decode(&start).filter(|it| it.page_bytes == first.page_bytes);
        let second = second.ok_or(Error::Damaged(BAD_META))?;
        let meta = if second.transaction > first.transaction { second } else { first };
        at_least(meta.pages.saturating_mul(meta.page_bytes))?;
        Ok(Database { source, meta })
    }

    /// The bytes of its pages. The source has at least as many.
    pub(crate) fn size(&self) -> u64 {
        self.meta.pages * self.meta.page_bytes
    }

    /// `None` if there is no such bucket.
    pub(crate) fn bucket(&self, name: &str) -> Result<Option<Walk<'_, S>>> {
        let mut buckets = self.walk();
        buckets.descend(self.meta.root)?;
        while let Some(Item { key, mut value, is_bucket }) = buckets.next()? {
            if key != name || !is_bucket {
                continue;
            }
            intact(value.len() >= BUCKET_BYTES, BAD_PAGE)?;
            let (mut walk, root) = (self.walk(), value.split_to(BUCKET_BYTES).get_u64_le());
            match root {
                0 => walk.path.push(Node::new(value)?),
                root => walk.descend(root)?,
            }
            return Ok(Some(walk));
        }
        Ok(None)
    }

    fn walk(&self) -> Walk<'_, S> {
        Walk { database: self, path: Vec::new(), pages_left: self.meta.pages }
    }

    /// Reads a node of at most `most_pages`.
    fn load(&self, page: u64, most_pages: u64) -> Result<Node> {
        let Meta { page_bytes, pages: end, .. } = self.meta;
        intact((2..end).contains(&page), BAD_TREE)?;
        let mut bytes = vec![0; page_bytes as usize];
        self.source.fill(page * page_bytes, &mut bytes)?;
        let header = Header::decode(&bytes).filter(|header| header.page == page);
        let header = header.ok_or(Error::Damaged(BAD_PAGE))?;
        let pages = 1 + u64::from(header.further_pages);
        intact(pages <= most_pages.min(end - page), BAD_TREE)?;
        let size = pages * page_bytes;
        intact(header.kind == LEAF || size <= MAX_BRANCH_BYTES, BAD_PAGE)?;
        if size > MAX_LEAF_BYTES {
            return Err(Error::HugePage(size));
        }
        // `resize` writes single bytes unless it is fully optimised.
        bytes.append(&mut vec![0; (size - page_bytes) as usize]);
        self.source.fill((page + 1) * page_bytes, &mut bytes[page_bytes as usize..])?;
        Node::new(bytes.into())
    }
}

pub(crate) struct Item {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    is_bucket: bool,
}

/// Visits the items of a tree from left to right.
pub(crate) struct Walk<'a, S> {
    database: &'a Database<S>,
    /// From the root down. At most [`MAX_DEPTH`], and only the last can be a leaf.
    path: Vec<Node>,
    pages_left: u64,
}

impl<S: Source> Walk<'_, S> {
    pub(crate) fn next(&mut self) -> Result<Option<Item>> {
        while let Some(node) = self.path.last_mut() {
            if node.elements.is_empty() {
                self.path.pop();
            } else if node.is_leaf {
                return node.next_item().map(Some);
            } else {
                let child = node.next_child();
                self.descend(child)?;
            }
        }
        Ok(None)
    }

    fn descend(&mut self, page: u64) -> Result<()> {
        intact(self.path.len() < MAX_DEPTH, BAD_TREE)?;
        let node = self.database.load(page, self.pages_left)?;
        self.pages_left -= node.bytes.len() as u64 / self.database.meta.page_bytes;
        self.path.push(node);
        Ok(())
    }
}

struct Node {
    bytes: Bytes,
    is_leaf: bool,
    /// The whole elements that have not been visited.
    elements: Bytes,
    /// Where the first of them is.
    element_at: u64,
    /// Where the bytes begin that no earlier element has used.
    unused_at: u64,
}

impl Node {
    fn new(bytes: Bytes) -> Result<Node> {
        let header = Header::decode(&bytes).ok_or(Error::Damaged(BAD_PAGE))?;
        let end = HEADER_BYTES + usize::from(header.count) * ELEMENT_BYTES;
        intact(matches!(header.kind, LEAF | BRANCH) && end <= bytes.len(), BAD_PAGE)?;
        Ok(Node {
            is_leaf: header.kind == LEAF,
            elements: bytes.slice(HEADER_BYTES..end),
            element_at: HEADER_BYTES as u64,
            unused_at: end as u64,
            bytes,
        })
    }

    fn next_child(&mut self) -> u64 {
        let [_key, page] = [(); 2].map(|()| self.elements.get_u64_le());
        page
    }

    fn next_item(&mut self) -> Result<Item> {
        let [flags, offset, key_bytes, value_bytes] = [(); 4].map(|()| self.elements.get_u32_le());
        let key_at = self.element_at + u64::from(offset);
        let value_at = key_at + u64::from(key_bytes);
        let end = value_at + u64::from(value_bytes);
        intact(self.unused_at <= key_at && end <= self.bytes.len() as u64, BAD_PAGE)?;
        self.element_at += ELEMENT_BYTES as u64;
        self.unused_at = end;
        Ok(Item {
            key: self.bytes.slice(key_at as usize..value_at as usize),
            value: self.bytes.slice(value_at as usize..end as usize),
            is_bucket: flags & IS_BUCKET != 0,
        })
    }
}
