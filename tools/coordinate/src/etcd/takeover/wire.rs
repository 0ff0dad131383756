//! The frames between the operator's command and a machine: a kind, a length, and bytes.
//!
//! A request is a message and a stream. Its answer is a stream and a message.

use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// How often the operator's command shows that it is still there.
pub(super) const BEAT_INTERVAL: Duration = Duration::from_secs(2);
const MAX_FRAME_BYTES: usize = 16 << 20;
const CHUNK_BYTES: usize = 256 << 10;

const BEAT: u8 = b'b';
const MESSAGE: u8 = b'm';
/// A part of a stream. An empty one ends the stream.
const CHUNK: u8 = b'c';

/// Why a step has failed.
#[derive(Serialize, Deserialize)]
pub(super) struct StepError {
    pub(super) text: String,
    pub(super) is_bad_input: bool,
}

fn send(to: &mut dyn Write, kind: u8, bytes: &[u8]) -> io::Result<()> {
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    to.write_all(&[&[kind], &length.to_be_bytes()[..], bytes].concat())
}

fn receive(from: &mut dyn Read, expected: u8) -> io::Result<Vec<u8>> {
    let mut header = [BEAT; 5];
    while header[0] == BEAT {
        from.read_exact(&mut header)?;
    }
    let [kind, length @ ..] = header;
    let length = u32::from_be_bytes(length) as usize;
    if kind != expected || length > MAX_FRAME_BYTES {
        return Err(io::Error::new(ErrorKind::InvalidData, "the connection carries other data"));
    }
    let mut bytes = vec![0; length];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

pub(super) fn send_beat(to: &mut dyn Write) -> io::Result<()> {
    send(to, BEAT, &[])
}

pub(super) fn send_message(to: &mut dyn Write, message: &impl Serialize) -> io::Result<()> {
    send(to, MESSAGE, &serde_json::to_vec(message)?)
}

pub(super) fn receive_message<T: DeserializeOwned>(from: &mut dyn Read) -> io::Result<T> {
    // The parser's error could quote a password.
    let unknown = "a message is not understood; install the same release of difato on all machines";
    serde_json::from_slice(&receive(from, MESSAGE)?).map_err(|_| io::Error::other(unknown))
}

/// Sends what `fill` writes as one stream.
pub(super) fn send_stream<T>(
    to: &mut dyn Write,
    fill: impl FnOnce(&mut dyn Write) -> io::Result<T>,
) -> io::Result<T> {
    let mut chunks = io::BufWriter::with_capacity(CHUNK_BYTES, Chunks(to));
    let filled = fill(&mut chunks)?;
    send(chunks.into_inner()?.0, CHUNK, &[])?;
    Ok(filled)
}

struct Chunks<'a>(&'a mut dyn Write);

impl Write for Chunks<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(chunk) = bytes.chunks(CHUNK_BYTES).next() else { return Ok(0) };
        send(self.0, CHUNK, chunk).map(|()| chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Reads one stream. It fails if the stream is cut off.
pub(super) struct Stream<'a> {
    from: &'a mut dyn Read,
    chunk: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl Stream<'_> {
    pub(super) fn new(from: &mut dyn Read) -> Stream<'_> {
        Stream { from, chunk: Cursor::default(), has_ended: false }
    }
}

impl Read for Stream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.has_ended && self.chunk.position() == self.chunk.get_ref().len() as u64 {
            self.chunk = Cursor::new(receive(self.from, CHUNK)?);
            self.has_ended = self.chunk.get_ref().is_empty();
        }
        self.chunk.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_arrives_whole_or_fails() {
        let text = "x".repeat(2 * CHUNK_BYTES + 1);
        let mut sent = Vec::new();
        send_beat(&mut sent).unwrap();
        send_stream(&mut sent, |to| to.write_all(text.as_bytes())).unwrap();
        for cut in [0, 5, 11, CHUNK_BYTES + 10, sent.len() - 5] {
            assert!(io::read_to_string(Stream::new(&mut &sent[..cut])).is_err(), "{cut}");
        }
        send_message(&mut sent, &7).unwrap();
        let from = &mut &sent[..];
        assert!(io::read_to_string(Stream::new(from)).unwrap() == text);
        assert_eq!(receive_message::<u8>(from).unwrap(), 7);
        assert!(receive_message::<u8>(&mut &b"message of the day"[..]).is_err());
    }
}
