//! A file of etcd's write-ahead log goes in, and what its entries ask for comes out.
//!
//! etcd answers a request once it is in the log, and writes its database up to 100 ms later. So
//! only the log shows what a member did last.

mod whole;

use std::io::{self, Read};

use bytes::Bytes;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};

pub use self::whole::Log;
use crate::limits::MAX_LOG_RECORD_BYTES;

/// The kind of the records that hold an entry.
const ENTRY: i64 = 2;
/// The fields of `InternalRaftRequest` that change users, roles or authentication.
const USER_CHANGES: [u32; 11] = [1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204];

/// What an entry of the log asks for. etcd may have refused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Logged {
    /// A change of users, roles or authentication.
    Users,
    /// A change of the members.
    Members,
    /// Raising an alarm for the member with this id.
    Raise(u64),
    /// Disarming an alarm.
    Disarm,
    /// Anything else.
    Other,
}

#[derive(Message)]
struct Record {
    #[prost(int64, tag = 1)]
    kind: i64,
    #[prost(uint32, tag = 2)]
    checksum: u32,
    #[prost(bytes = "bytes", tag = 3)]
    data: Bytes,
}

#[derive(Message)]
struct Entry {
    #[prost(int32, tag = 1)]
    kind: i32,
    #[prost(uint64, tag = 2)]
    term: u64,
    #[prost(uint64, tag = 3)]
    index: u64,
    #[prost(bytes = "bytes", tag = 4)]
    request: Bytes,
}

#[derive(Message)]
struct Request {
    #[prost(message, tag = 10)]
    alarm: Option<Alarm>,
}

#[derive(Message)]
struct Alarm {
    #[prost(int32, tag = 1)]
    action: i32,
    #[prost(uint64, tag = 2)]
    member: u64,
}

/// Reads the next entry, with its index. The file ends at a record that is not whole, which is
/// what a killed member can leave behind.
pub fn next_logged(file: &mut dyn Read) -> io::Result<Option<(u64, Logged)>> {
    while let Some(record) = next_record(file)? {
        if record.kind == ENTRY {
            return Ok(Entry::decode(record.data).ok().map(|entry| (entry.index, entry.meaning())));
        }
    }
    Ok(None)
}

fn next_record(file: &mut dyn Read) -> io::Result<Option<Record>> {
    let mut head = [0; 8];
    match file.read_exact(&mut head) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    // The highest byte counts the padding.
    let padding = u64::from(std::mem::take(&mut head[7]) & 7);
    let length = u64::from_le_bytes(head);
    if length > MAX_LOG_RECORD_BYTES {
        return Err(io::Error::other(format!("it has a record of {length} bytes")));
    }
    let mut bytes = Vec::new();
    let read = file.take(length + padding).read_to_end(&mut bytes)?;
    if length == 0 || (read as u64) < length {
        return Ok(None);
    }
    bytes.truncate(length as usize);
    Ok(Record::decode(Bytes::from(bytes)).ok())
}

impl Entry {
    fn changes_members(&self) -> bool {
        self.kind != 0
    }

    fn meaning(&self) -> Logged {
        if self.changes_members() {
            return Logged::Members;
        }
        match Request::decode(&self.request[..]).ok().and_then(|request| request.alarm) {
            Some(Alarm { action: 1, member }) => Logged::Raise(member),
            Some(Alarm { action: 2, .. }) => Logged::Disarm,
            _ if has_field(&self.request, &USER_CHANGES) => Logged::Users,
            _ => Logged::Other,
        }
    }
}

fn has_field(mut request: &[u8], fields: &[u32]) -> bool {
    while let Ok((field, kind)) = decode_key(&mut request)
        && skip_field(kind, field, &mut request, DecodeContext::default()).is_ok()
    {
        if fields.contains(&field) {
            return true;
        }
    }
    false
}
