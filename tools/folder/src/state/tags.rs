//! Checks a host's records against their tags before a command reads a state from them (T2).
//!
//! A power failure can tear a record so that its CRC still fits, because clients choose the
//! payloads. The host agent notices that at its next start, but a backup may be made before. It
//! would then hold a value that nobody has written, or a payload that does not fit its digest.
//!
//! This runs in the command and not in a decoder, because a guest that breaks into a decoder must
//! not learn the key. It uses the host agent's code, on records that this code has admitted.

use std::fmt;
use std::io::{ErrorKind, Read};
use std::sync::atomic::Ordering;

use anyhow::{Context, Result};
use shared_registers::cluster::Paths;
use shared_registers::host_side::{TRAILER_BYTES, Tags};
use shared_registers::ids::{Seq, ServerId};
use shared_registers::layout::{Geometry, read, stream_word};
use shared_registers::record::HEADER_BYTES;
use shared_registers::words::{Words, padded};
use zeroize::Zeroizing;

use crate::files::open_regular;

/// More than a file of tags has with the most servers.
const MAX_FILE_BYTES: usize = 4096;

/// A record of this server's stream does not fit its tag.
#[derive(Debug)]
pub(super) struct Torn(ServerId);

impl fmt::Display for Torn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "it holds a damaged record of server {}; use another host, or restart this server, \
             which then repairs the file",
            self.0
        )
    }
}

impl std::error::Error for Torn {}

/// The tags of a host. Without a usable file, the host agent too checks only the CRCs.
pub(super) fn load(paths: &Paths, geometry: &Geometry) -> Result<Option<Tags>> {
    let path = paths.tags(geometry.server);
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_FILE_BYTES));
    let file = open_regular(&path);
    match file.and_then(|file| file.take(MAX_FILE_BYTES as u64).read_to_end(&mut bytes)) {
        Ok(_) => Ok(Tags::decode(&bytes, geometry.n)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Checks the exposed records of `writer` that follow the record `after`.
///
/// Call this before the records are read. What a running host appends in between has not been
/// through a power failure, and what it reclaims in between makes the reader start again.
pub(super) fn check_stream(
    (words, geometry): (&impl Words, &Geometry),
    tags: &Tags,
    writer: ServerId,
    after: Seq,
) -> Result<(), Torn> {
    let word = |which| words.load(stream_word(writer, which), Ordering::Acquire);
    // The reader fails without the first of these records, so it uses none of the others.
    if word(read::FIRST_SEQ) > after.0 {
        return Ok(());
    }
    let ring = geometry.stream_ring(writer);
    let (end, mut at) = (word(read::EXPOSED_AT), word(read::FIRST_AT));
    let (mut record, mut trailer) = (Vec::new(), Vec::new());
    while at < end {
        let len = (ring.get_word(words, at) & u64::from(u32::MAX)) as usize;
        let is_whole = (HEADER_BYTES..=geometry.max_record_bytes()).contains(&len)
            && (padded(len)..=ring.bytes).contains(&(end - at));
        // A trailer looks like a record with the number 0, so the next round skips it.
        let is_checked = is_whole
            && Seq(ring.get_word(words, at.wrapping_add(8))) > after
            && tags.covers(writer, at);
        if is_checked {
            record.clear();
            trailer.clear();
            ring.get(words, at, len, &mut record);
            ring.get(words, at + padded(len), TRAILER_BYTES as usize, &mut trailer);
        }
        // A running host raises this mark before it overwrites the bytes below it.
        words.fence();
        let first = word(read::FIRST_AT);
        if first > at {
            at = first;
            continue;
        }
        if !is_whole || is_checked && trailer != tags.trailer(geometry, at, &record) {
            return Err(Torn(writer));
        }
        at += padded(len);
    }
    Ok(())
}
