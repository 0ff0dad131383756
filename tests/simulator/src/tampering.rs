//! Damages a stopped host's read file in ways that no record's CRC shows (T1, T2, T4), and checks
//! that the host notices when it starts.

use std::sync::atomic::Ordering;

use rand::RngExt;
use shared_registers::host_side::{HostRegisters, TRAILER_BYTES, Tags};
use shared_registers::ids::{Seq, ServerId};
use shared_registers::layout::{read, stream_word};
use shared_registers::record::{HEADER_BYTES, Record};
use shared_registers::words::{Ring, Words, WordsMut, padded};
use testing::memory::Memory;

use crate::engine::Sim;

/// A word that leaves a CRC as it is, wherever it replaces zeros or is XORed in: the CRC-32
/// polynomial. A client can fill a payload with it, and a page of that may then miss the disk.
const SAME_CRC: u64 = 0x1_db71_0641;

/// What was done to a file.
pub(crate) enum Tampered {
    /// It holds these bytes as this record, which nobody wrote.
    Record(ServerId, Seq, Vec<u8>),
    /// The count of this stream's reclaimed records was raised from this one.
    Reclaimed(ServerId, Seq),
    /// The position in the write file was changed.
    Consumed,
}

impl Tampered {
    /// What the host that has opened the file has failed to notice.
    pub(crate) fn unnoticed(&self, found: &HostRegisters<Memory, Memory>) -> Option<String> {
        let mut held = Vec::new();
        match self {
            Tampered::Record(writer, seq, bytes) => (found.record(*writer, *seq, &mut held)
                && held == *bytes)
                .then(|| format!("keeps a record {seq} of stream {writer} that nobody wrote (T2)")),
            Tampered::Reclaimed(writer, before) => (found.first(*writer) > *before)
                .then(|| format!("gives up intact records of stream {writer} (T4)")),
            Tampered::Consumed => {
                (!found.recovering()).then(|| "believes a damaged `CONSUMED` (T4)".to_owned())
            }
        }
    }
}

impl Sim {
    /// Flips a bit in one of the two header words that no record confirms.
    pub(crate) fn damage_header(&mut self, host: ServerId) -> Option<Tampered> {
        let writer = ServerId(self.disk_rng.random_range(0..self.plan.n as u16));
        let file = &self.servers[host.index()].read;
        let load = |word| file.load(word, Ordering::Relaxed);
        if self.disk_rng.random_bool(0.5) {
            let bit = 1 << self.disk_rng.random_range(0..64);
            let damaged = load(read::CONSUMED) ^ bit;
            file.store(read::CONSUMED, damaged, Ordering::Relaxed);
            // A kill can leave the previous value too, so the host must accept it (T4). The damage
            // stays in the file, and the other checkers see whether it does harm.
            let previous_crc = load(read::CONSUMED_CRCS) >> 32;
            let is_previous = u64::from(crc32fast::hash(&damaged.to_le_bytes())) == previous_crc;
            return (!is_previous).then_some(Tampered::Consumed);
        }
        let word = stream_word(writer, read::FIRST_SEQ);
        let before = load(word);
        let raised = before | (before + 1);
        // T4 corrects the count by the records that it covers, which the same loss may have hit.
        let exposed = load(stream_word(writer, read::EXPOSED_SEQ));
        if raised >= exposed || !self.is_intact_beyond(host, writer, Seq(raised)) {
            return None;
        }
        file.store(word, raised, Ordering::Relaxed);
        Some(Tampered::Reclaimed(writer, Seq(before)))
    }

    /// Whether a stream in a stopped host's file is intact from its oldest record to one after `seq`.
    fn is_intact_beyond(&self, host: ServerId, writer: ServerId, seq: Seq) -> bool {
        let server = &self.servers[host.index()];
        let geometry = server.config.geometry;
        let ring = geometry.stream_ring(writer);
        let first_at =
            server.read.load(stream_word(writer, read::FIRST_AT), Ordering::Relaxed) & !7;
        let mut at = first_at;
        while at - first_at < ring.bytes {
            let (bytes, trailer) = record_at(&ring, &server.read, at);
            match Record::decode(&bytes, geometry.n) {
                Ok(record) if record.stamp.seq > seq => return true,
                Ok(_) => {}
                Err(_) => return false,
            }
            // A damaged trailer is not skipped, and then fails as a record.
            let is_tag = |tags: &Tags| trailer == tags.trailer(&geometry, at, &bytes);
            let has_trailer = server.tags.as_ref().is_some_and(is_tag);
            at += padded(bytes.len()) + if has_trailer { TRAILER_BYTES } else { 0 };
        }
        false
    }

    /// Changes the middle of a stream's longest record, and leaves its CRC right.
    pub(crate) fn tear_record(&mut self, host: ServerId) -> Option<Tampered> {
        let (writer, records) = self.stored_records(host);
        let (at, mut bytes) = records.into_iter().max_by_key(|(_, bytes)| bytes.len())?;
        let word = (HEADER_BYTES / 8 + self.plan.n + bytes.len() / 8) / 2;
        let torn = &mut bytes.as_chunks_mut::<8>().0[word];
        *torn = (u64::from_le_bytes(*torn) ^ SAME_CRC).to_le_bytes();
        let seq = Record::decode(&bytes, self.plan.n).expect("its CRC is still right").stamp.seq;
        let server = &self.servers[host.index()];
        server.config.geometry.stream_ring(writer).put(&server.read, at, &bytes);
        Some(Tampered::Record(writer, seq, bytes))
    }

    /// Puts bytes behind a stream that look like its next record, as an old payload can. Half of
    /// the time they come with the best trailer that somebody without the key can make.
    pub(crate) fn forge_record(&mut self, host: ServerId) -> Option<Tampered> {
        let (writer, records) = self.stored_records(host);
        let ((first_at, _), (last_at, last)) = (records.first()?, records.last()?);
        let Record { mut stamp, body } = Record::decode(last, self.plan.n).ok()?;
        (stamp.seen[writer.index()], stamp.seq) = (stamp.seq.0, stamp.seq.next());
        let mut bytes = Vec::new();
        Record::encode(&stamp, body, &mut bytes);
        let server = &self.servers[host.index()];
        let geometry = server.config.geometry;
        let (ring, size) = (geometry.stream_ring(writer), padded(bytes.len()));
        let at = last_at + size + TRAILER_BYTES;
        if at + size + TRAILER_BYTES > first_at + ring.bytes {
            return None;
        }
        ring.put(&server.read, at, &bytes);
        if self.disk_rng.random_bool(0.5) {
            let guessed = Tags::decode(&vec![0; 32 + 8 * self.plan.n], self.plan.n)?;
            ring.put(&server.read, at + size, &guessed.trailer(&geometry, at, &bytes));
        }
        Some(Tampered::Record(writer, stamp.seq, bytes))
    }

    /// Draws a stream. Returns its intact records with their offsets, if all of them have tags.
    fn stored_records(&mut self, host: ServerId) -> (ServerId, Vec<(u64, Vec<u8>)>) {
        let writer = ServerId(self.disk_rng.random_range(0..self.plan.n as u16));
        let server = &self.servers[host.index()];
        let (geometry, mut records) = (server.config.geometry, Vec::new());
        let ring = geometry.stream_ring(writer);
        let mut at = server.read.load(stream_word(writer, read::FIRST_AT), Ordering::Relaxed);
        while let Some(tags) = &server.tags {
            let (bytes, trailer) = record_at(&ring, &server.read, at);
            let is_record = Record::decode(&bytes, geometry.n).is_ok();
            if !is_record || trailer != tags.trailer(&geometry, at, &bytes) {
                break;
            }
            let size = padded(bytes.len()) + TRAILER_BYTES;
            records.push((at, bytes));
            at += size;
        }
        (writer, records)
    }
}

/// The bytes of what may be a record, and of its trailer. The length may be damaged, and the
/// simulator's rings are shorter than the longest record, so the ring bounds it.
fn record_at(ring: &Ring, file: &Memory, at: u64) -> (Vec<u8>, Vec<u8>) {
    let len = (ring.get_word(file, at) & 0xffff_ffff).min(ring.bytes) as usize;
    let (mut bytes, mut trailer) = (Vec::new(), Vec::new());
    ring.get(file, at, len, &mut bytes);
    ring.get(file, at + padded(len), TRAILER_BYTES as usize, &mut trailer);
    (bytes, trailer)
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::Micros;

    use super::*;

    const HOST: ServerId = ServerId(0);

    /// A cluster in which `HOST` has stopped, with records of every stream in its file.
    fn with_stopped_host() -> Sim {
        let mut sim = Sim::calm(1);
        sim.probe();
        sim.run_until(Micros::from_ms(1_000));
        sim.crash_host(HOST);
        sim
    }

    /// Overwrites the word that has the length of each stream's oldest record.
    fn damage_first_lengths(sim: &Sim) {
        let server = &sim.servers[HOST.index()];
        for writer in ServerId::all(sim.plan.n) {
            let at = server.read.load(stream_word(writer, read::FIRST_AT), Ordering::Relaxed);
            server.config.geometry.stream_ring(writer).put(&server.read, at, &[0xff; 8]);
        }
    }

    /// Whether one of many draws raises a count of reclaimed records. Each is undone.
    fn raises_a_count(sim: &mut Sim) -> bool {
        (0..100).any(|_| {
            let Some(Tampered::Reclaimed(writer, before)) = sim.damage_header(HOST) else {
                return false;
            };
            let file = &sim.servers[HOST.index()].read;
            file.store(stream_word(writer, read::FIRST_SEQ), before.0, Ordering::Relaxed);
            true
        })
    }

    /// No host can correct both a count and a record within that count.
    #[test]
    fn t4_a_count_is_raised_only_over_intact_records() {
        let mut sim = with_stopped_host();
        assert!(raises_a_count(&mut sim));
        damage_first_lengths(&sim);
        assert!(!raises_a_count(&mut sim));
    }

    #[test]
    fn a_damaged_length_does_not_lead_beyond_the_ring() {
        let sim = with_stopped_host();
        damage_first_lengths(&sim);
        let server = &sim.servers[HOST.index()];
        let ring = server.config.geometry.stream_ring(HOST);
        let at = server.read.load(stream_word(HOST, read::FIRST_AT), Ordering::Relaxed);
        assert_eq!(record_at(&ring, &server.read, at).0.len() as u64, ring.bytes);
    }

    /// A kill can leave the previous position too, so a host is right to go on with it.
    #[test]
    fn t4_the_previous_position_in_the_write_file_is_no_damage() {
        let mut sim = with_stopped_host();
        let (previous, present) = (0x100_u64, 0x180_u64);
        let crc = |position: u64| u64::from(crc32fast::hash(&position.to_le_bytes()));
        let mut has_hit_previous = false;
        for _ in 0..5_000 {
            let file = &sim.servers[HOST.index()].read;
            file.store(read::CONSUMED, present, Ordering::Relaxed);
            file.store(read::CONSUMED_CRCS, crc(previous) << 32 | crc(present), Ordering::Relaxed);
            let must_recover = matches!(sim.damage_header(HOST), Some(Tampered::Consumed));
            let damaged = sim.servers[HOST.index()].read.load(read::CONSUMED, Ordering::Relaxed);
            assert_eq!(must_recover, damaged != previous && damaged != present);
            has_hit_previous |= damaged == previous;
        }
        assert!(has_hit_previous);
    }
}
