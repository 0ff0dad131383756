//! The frames on the port: `kind u8 | connection u64 | length u16 | body`, little-endian.
//!
//! Both ends are the same program, so the format has no version.

use std::net::{IpAddr, Ipv6Addr};

use bytes::{BufMut, BytesMut};

use crate::limits::MAX_DATA;

const HEADER: usize = 11;

/// Names a connection. Each end counts upwards, one in even and one in odd numbers.
pub type Id = u64;

/// What the other end has done that no correct one does.
pub type Violation = &'static str;

/// The far party of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Party {
    /// It has connected from this address.
    Caller(IpAddr),
    /// The guest dials the server with this id. It cannot name an address.
    Server(u16),
}

/// One message between the ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// A new connection.
    Open(Id, Party),
    /// Its next bytes.
    Data(Id, &'a [u8]),
    /// The sender takes so many more bytes.
    Credit(Id, u32),
    /// The sender has forgotten the connection.
    Close(Id),
    /// The sender is alive.
    Ping,
    /// The guest has ended, with this exit code.
    Exit(u8),
}

impl<'a> Frame<'a> {
    /// Appends the frame.
    pub fn encode(self, to: &mut BytesMut) {
        let (kind, id, body): (u8, Id, &[u8]) = match self {
            Frame::Open(id, Party::Caller(IpAddr::V4(from))) => (0, id, &from.octets()),
            Frame::Open(id, Party::Caller(IpAddr::V6(from))) => (0, id, &from.octets()),
            Frame::Open(id, Party::Server(server)) => (0, id, &server.to_le_bytes()),
            Frame::Data(id, bytes) => (1, id, bytes),
            Frame::Credit(id, bytes) => (2, id, &bytes.to_le_bytes()),
            Frame::Close(id) => (3, id, &[]),
            Frame::Ping => (4, 0, &[]),
            Frame::Exit(code) => (5, 0, &[code]),
        };
        to.put_u8(kind);
        to.put_u64_le(id);
        to.put_u16_le(body.len() as u16);
        to.put_slice(body);
    }

    /// Takes the first frame from `bytes`, if it is whole.
    pub fn take(bytes: &mut &'a [u8]) -> Result<Option<Frame<'a>>, Violation> {
        let Some((header, rest)) = bytes.split_first_chunk::<HEADER>() else { return Ok(None) };
        let [kind, id @ .., low, high] = *header;
        let (id, length) = (Id::from_le_bytes(id), usize::from(u16::from_le_bytes([low, high])));
        if length > MAX_DATA {
            return Err("a frame is too long");
        }
        let Some((body, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        *bytes = rest;
        Ok(Some(match (kind, body) {
            (0, &[a, b]) => Frame::Open(id, Party::Server(u16::from_le_bytes([a, b]))),
            (0, &[a, b, c, d]) => Frame::Open(id, Party::Caller([a, b, c, d].into())),
            (0, _) => {
                let octets = <[u8; 16]>::try_from(body).map_err(|_| "an address is malformed")?;
                Frame::Open(id, Party::Caller(Ipv6Addr::from(octets).into()))
            }
            (1, _) => Frame::Data(id, body),
            (2, &[a, b, c, d]) => Frame::Credit(id, u32::from_le_bytes([a, b, c, d])),
            (3, []) => Frame::Close(id),
            (4, []) => Frame::Ping,
            (5, &[code]) => Frame::Exit(code),
            _ => return Err("a frame is malformed"),
        }))
    }
}
