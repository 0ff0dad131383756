//! Frames on TCP: one byte for the kind, four for the length (big-endian), and the body.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::limits::{MAX_FRAME_BYTES, PATIENCE};

/// From a client: statements.
pub(crate) const SQL: u8 = b'S';
/// From the writer: the id of the replica that it wants to reach.
pub(crate) const HELLO: u8 = b'H';
/// From the writer: the whole database.
pub(crate) const COPY: u8 = b'C';
/// From the writer: a write-ahead log with new commits.
pub(crate) const LOG: u8 = b'L';
/// An answer: done. For SQL, the body has the rows.
pub(crate) const DONE: u8 = b'+';
/// An answer: a statement failed.
pub(crate) const ERROR: u8 = b'-';
/// An answer: this replica is not the writer, and has run nothing.
pub(crate) const NOT_WRITER: u8 = b'?';

pub(crate) fn connect(address: &str) -> Result<TcpStream> {
    let dial = |address| TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok();
    let stream = address.to_socket_addrs()?.find_map(dial).context("cannot connect")?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.set_write_timeout(Some(PATIENCE))?;
    Ok(stream)
}

pub(crate) fn send(mut stream: &TcpStream, kind: u8, body: &[u8]) -> Result<()> {
    Ok(stream
        .write_all(&[&[kind][..], &u32::try_from(body.len())?.to_be_bytes(), body].concat())?)
}

pub(crate) fn receive(mut stream: &TcpStream) -> Result<(u8, Vec<u8>)> {
    let (mut head, mut body) = ([0; 5], Vec::new());
    stream.read_exact(&mut head).ok().context("the connection has closed or is silent")?;
    let length = u32::from_be_bytes(head[1..].try_into()?) as usize;
    ensure!(length <= MAX_FRAME_BYTES, "a frame is too long");
    ensure!(stream.take(length as u64).read_to_end(&mut body)? == length, "a frame is cut off");
    Ok((head[0], body))
}

pub(crate) fn call(stream: &TcpStream, kind: u8, body: &[u8]) -> Result<(u8, Vec<u8>)> {
    send(stream, kind, body).and_then(|()| receive(stream))
}
