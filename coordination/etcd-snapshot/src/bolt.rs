//! bbolt's file format. Numbers are little-endian.
//!
//! ```text
//! file:    meta | meta | nodes, each of one or more whole pages
//! node:    page u64 | kind u16 | count u16 | further pages u32 | elements | keys and values
//! element: in a branch, offset u32 | key length u32 | child's page u64
//!          in a leaf, flags u32 | offset u32 | key length u32 | value length u32
//! bucket:  root's page u64 | sequence u64 | if that page is 0, a leaf
//! ```
//!
//! An offset counts from its element. The values of the topmost tree are the buckets.

pub(crate) mod read;
pub(crate) mod write;

use bytes::{Buf, BufMut};

pub(crate) const MAGIC: u32 = 0xed0c_daed;
const FORMAT: u32 = 2;

const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const FREE_LIST: u16 = 16;
/// The flag of an element whose value is a bucket.
const IS_BUCKET: u32 = 1;

const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_BYTES: usize = 16;
/// Without the header of its page.
const META_BYTES: usize = 64;

struct Header {
    page: u64,
    kind: u16,
    count: u16,
    further_pages: u32,
}

impl Header {
    fn decode(bytes: &[u8]) -> Option<Header> {
        let mut bytes = bytes.get(..HEADER_BYTES)?;
        Some(Header {
            page: bytes.get_u64_le(),
            kind: bytes.get_u16_le(),
            count: bytes.get_u16_le(),
            further_pages: bytes.get_u32_le(),
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64_le(self.page);
        out.put_u16_le(self.kind);
        out.put_u16_le(self.count);
        out.put_u32_le(self.further_pages);
        out
    }
}

/// Describes the database. Of the two, that of the later transaction counts.
#[derive(Clone, Copy)]
struct Meta {
    page_bytes: u64,
    root: u64,
    free_list: u64,
    pages: u64,
    transaction: u64,
}

impl Meta {
    /// `None` unless the page begins with an intact one.
    fn decode(page: &[u8]) -> Option<Meta> {
        let all = page.get(HEADER_BYTES..HEADER_BYTES + META_BYTES)?;
        let mut rest = all;
        let [magic, format, page_bytes, _flags] = [(); 4].map(|()| rest.get_u32_le());
        let [root, _sequence, free_list, pages, transaction, sum] =
            [(); 6].map(|()| rest.get_u64_le());
        let meta = Meta { page_bytes: page_bytes.into(), root, free_list, pages, transaction };
        ((magic, format, sum) == (MAGIC, FORMAT, fnv(&all[..META_BYTES - 8]))).then_some(meta)
    }

    fn encode(&self, page: u64) -> Vec<u8> {
        let mut out = Header { page, kind: META, count: 0, further_pages: 0 }.encode();
        for number in [MAGIC, FORMAT, self.page_bytes as u32, 0] {
            out.put_u32_le(number);
        }
        for number in [self.root, 0, self.free_list, self.pages, self.transaction] {
            out.put_u64_le(number);
        }
        out.put_u64_le(fnv(&out[HEADER_BYTES..]));
        out
    }
}

/// FNV-1a with 64 bits.
fn fnv(bytes: &[u8]) -> u64 {
    let step = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}
