//! Overwrites the malformed `:authority` of Go clients, for which `h2` would reset the stream.
//!
//! Release 3.4 sends the endpoint's whole URL in maintenance calls, and 3.5.0 to 3.5.2 send
//! `#initially=[...]` in all calls. On a Unix socket, many clients send its path. The bytes of a
//! connection go in, and as many come out.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
/// The largest frame that HTTP/2 allows by default.
const FRAME_BYTES: usize = 16 << 10;
const HEADERS: u8 = 1;
/// Flags that put other fields before the headers. These clients set neither.
const PADDED_OR_PRIORITY: u8 = 0x28;
/// The index of `:authority` in the static table of HPACK (RFC 7541).
const AUTHORITY: usize = 1;
const HUFFMAN: u8 = 0x80;
/// How malformed values begin: as text, and in the Huffman code.
const MALFORMED: [[&[u8]; 2]; 3] = [
    [b"http://", b"\x9d\x29\xae\xe3\x0c"],
    [b"https://", b"\x9d\x29\xad\x17\x18"],
    [b"#i", b"\xff\xa3"],
];

/// Reads a connection. Anything but HTTP/2 passes unchanged.
pub(super) struct Repaired<T> {
    inner: T,
    /// At most one read and one frame of [`FRAME_BYTES`].
    buffer: Vec<u8>,
    /// How many of the next bytes may pass. They need not have arrived.
    checked: usize,
    /// `None` until the preface has shown it.
    is_http2: Option<bool>,
    /// Whether every authority is replaced, and not only one that is known to be malformed.
    replaces_any: bool,
}

impl<T> Repaired<T> {
    pub(super) fn new(inner: T) -> Repaired<T> {
        Repaired { inner, buffer: Vec::new(), checked: 0, is_http2: None, replaces_any: false }
    }

    /// For a Unix socket, where the authority means nothing.
    pub(super) fn replacing_any(self) -> Repaired<T> {
        Repaired { replaces_any: true, ..self }
    }

    /// Checks the preface or the next frame, and returns its length. `None` if it needs more bytes.
    fn check(&mut self) -> Option<usize> {
        let rest = self.buffer.get_mut(self.checked..).filter(|rest| !rest.is_empty())?;
        if self.is_http2.is_none() && rest.starts_with(PREFACE) {
            self.is_http2 = Some(true);
            return Some(PREFACE.len());
        } else if self.is_http2.is_none() && !PREFACE.starts_with(rest) {
            self.is_http2 = Some(false);
        }
        if !self.is_http2? {
            return Some(rest.len());
        }
        let (head, payload) = rest.split_first_chunk_mut::<FRAME_HEAD_BYTES>()?;
        let [high, middle, low, kind, flags, ..] = *head;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if kind == HEADERS && flags & PADDED_OR_PRIORITY == 0 && length <= FRAME_BYTES {
            repair(payload.get_mut(..length)?, self.replaces_any);
        }
        Some(FRAME_HEAD_BYTES + length)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Repaired<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = out.filled().len();
        while self.checked == 0 || self.buffer.is_empty() {
            ready!(Pin::new(&mut self.inner).poll_read(context, out))?;
            if out.filled().len() == start || self.is_http2 == Some(false) {
                return Poll::Ready(Ok(()));
            }
            self.buffer.extend_from_slice(&out.filled()[start..]);
            out.set_filled(start);
            while let Some(length) = self.check() {
                self.checked += length;
            }
        }
        let count = self.checked.min(self.buffer.len()).min(out.remaining());
        out.put_slice(self.buffer.drain(..count).as_slice());
        self.checked -= count;
        Poll::Ready(Ok(()))
    }
}

/// Replaces a malformed authority in a block of headers. Other mistakes are left to `h2`.
///
/// The new text is as long as the old code, and so no longer than the old text. Our copy of the
/// dynamic table therefore keeps every entry that the client's has, under the same index.
fn repair(block: &mut [u8], replaces_any: bool) -> Option<()> {
    let mut at = 0;
    loop {
        let (bits, is_literal) = match block.get(at)? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let name = integer(block, &mut at, bits)?;
        let mut is_authority = name == AUTHORITY;
        if !is_literal {
            continue;
        } else if name == 0 {
            // gRPC's library in C spells the name out.
            let length = integer(block, &mut at, 7)?;
            is_authority = block.get(at..at + length)? == b":authority";
            at += length;
        }
        let (head, is_coded) = (at, block.get(at)? & HUFFMAN != 0);
        let length = integer(block, &mut at, 7)?;
        let value = block.get_mut(at..at + length)?;
        if is_authority {
            if !replaces_any {
                MALFORMED.iter().find(|start| value.starts_with(start[usize::from(is_coded)]))?;
            }
            value.fill(b'0');
            value.iter_mut().zip(b"0.0.0.0:").for_each(|(old, new)| *old = *new);
            block[head] &= !HUFFMAN;
            return Some(());
        }
        at += length;
    }
}

/// Reads an integer of HPACK that begins in the lowest `bits` of a byte.
fn integer(block: &[u8], at: &mut usize, bits: u32) -> Option<usize> {
    let mut next = || block.get(std::mem::replace(at, *at + 1)).map(|byte| usize::from(*byte));
    let mask = (1 << bits) - 1;
    let mut value = next()? & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests;
