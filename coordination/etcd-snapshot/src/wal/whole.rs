//! Reads the whole log of a stopped member, so that its answered writes can be recovered.
//!
//! A member notes the commit of an entry later than it answers the entry's request. So only Raft's
//! election rule finds all answered writes: among the logs of a majority, the one with the latest
//! last entry has every committed entry. [`Log::commit_all`] makes etcd apply all of such a log.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;

use crc32c::crc32c_append;
use prost::Message;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::{ENTRY, Entry, Record, USER_CHANGES, has_field, next_record};

/// The kinds of record besides [`ENTRY`].
const METADATA: i64 = 1;
const STATE: i64 = 3;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;
/// The fields of `InternalRaftRequest` for a put, a deletion, a transaction, a grant and the end of
/// a lease.
const DATA_CHANGES: [u32; 5] = [4, 5, 6, 8, 9];

/// How much of the unused end of a file is read at a time.
const PIECE_BYTES: usize = 64 << 10;

/// Raft's `HardState`.
#[derive(Clone, Message)]
struct State {
    #[prost(uint64, tag = 1)]
    term: u64,
    #[prost(uint64, tag = 2)]
    vote: u64,
    #[prost(uint64, tag = 3)]
    commit: u64,
}

#[derive(Message)]
struct Metadata {
    #[prost(uint64, tag = 1)]
    member_id: u64,
}

/// Notes that a snapshot stands for the entries up to this one.
#[derive(Message)]
struct Snapshot {
    #[prost(uint64, tag = 1)]
    index: u64,
    #[prost(uint64, tag = 2)]
    term: u64,
}

/// What the files of a log hold together.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Log {
    /// The member that has written it.
    pub member_id: u64,
    /// The term and the index of the last entry.
    pub last: (u64, u64),
    /// Whether an entry asks for a change of keys, leases or users.
    pub has_changes: bool,
    /// The index of the last entry that changes the members.
    pub last_member_change: u64,
    state: State,
    /// The checksum of all records so far, and where they end in the latest file.
    checksum: u32,
    end: u64,
}

impl Log {
    /// The id that a restore with this cluster token gives to the member with these peer URLs.
    pub fn restored_member_id(peer_urls: &[String], token: &str) -> u64 {
        let mut sorted = peer_urls.to_vec();
        sorted.sort();
        let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, (sorted.concat() + token).as_bytes());
        u64::from_be_bytes(*hash.as_ref().first_chunk().expect("the hash has 20 bytes"))
    }

    /// Adds the next file. Only the last record may be incomplete, as after a kill.
    pub fn read(&mut self, file: &mut (impl Read + Seek)) -> io::Result<()> {
        self.end = 0;
        while let Some(record) = next_record(file)? {
            let checksum = crc32c_append(self.checksum, &record.data);
            // Each file begins with the checksum of the files before it.
            if record.kind != CHECKSUM && record.checksum != checksum {
                break;
            }
            self.checksum = record.checksum;
            self.add(record).map_err(io::Error::other)?;
            self.end = file.stream_position()?;
        }
        // etcd fills a file with zeros before it uses it.
        let (zeros, mut piece) = (vec![0; PIECE_BYTES], vec![0; PIECE_BYTES]);
        loop {
            match file.read(&mut piece)? {
                0 => return Ok(()),
                length if piece[..length] == zeros[..length] => {}
                _ => {
                    return Err(io::Error::other(format!("it is damaged after byte {}", self.end)));
                }
            }
        }
    }

    fn add(&mut self, record: Record) -> Result<(), prost::DecodeError> {
        match record.kind {
            ENTRY => {
                let entry = Entry::decode(record.data)?;
                self.last = (entry.term, entry.index);
                if entry.changes_members() {
                    self.last_member_change = entry.index;
                } else {
                    self.has_changes |= has_field(&entry.request, &DATA_CHANGES)
                        || has_field(&entry.request, &USER_CHANGES);
                }
            }
            METADATA => self.member_id = Metadata::decode(record.data)?.member_id,
            STATE => self.state = State::decode(record.data)?,
            SNAPSHOT => {
                let Snapshot { index, term } = Snapshot::decode(record.data)?;
                self.last = self.last.max((term, index));
            }
            _ => {}
        }
        Ok(())
    }

    /// Marks every entry as committed, in the file that was read last. Use it only on a copy.
    pub fn commit_all(&self, last_file: &File) -> io::Result<()> {
        let (term, commit) = self.last;
        let state = State { term: term.max(self.state.term), commit, ..self.state };
        let data = state.encode_to_vec();
        let checksum = crc32c_append(self.checksum, &data);
        let mut record = Record { kind: STATE, checksum, data: data.into() }.encode_to_vec();

        // Records are padded to eight bytes. The head's highest byte has a flag and that number.
        let length = record.len();
        let padding = length.next_multiple_of(8) - length;
        let mut head = (length as u64).to_le_bytes();
        if padding > 0 {
            head[7] = 0x80 | padding as u8;
        }
        record.resize(length + padding, 0);
        last_file.set_len(self.end)?;
        last_file.write_all_at(&[&head[..], &record].concat(), self.end)
    }
}
