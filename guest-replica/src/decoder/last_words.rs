//! Keeps the end of what a user's program writes to its standard error. That is where the loader
//! names a missing library, and where a panic names its place.

use std::io::{self, PipeReader, PipeWriter, Read};
use std::thread::{self, JoinHandle};

use crate::limits::LAST_WORDS_BYTES;

/// A thread that empties the pipe, so that a talkative program does not block.
pub(super) struct LastWords(JoinHandle<Vec<u8>>);

impl LastWords {
    /// Also returns the program's end of the pipe.
    pub(super) fn listen() -> io::Result<(LastWords, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        Ok((LastWords(thread::Builder::new().spawn(|| read_end(reader))?), writer))
    }

    /// Waits until the program has ended. The state may have chosen its words, so they come as one
    /// line without control characters.
    pub(super) fn into_line(self) -> Option<String> {
        let said = self.0.join().ok()?;
        let said = String::from_utf8_lossy(&said);
        let lines = said.lines().filter(|line| !line.contains("RUST_BACKTRACE"));
        let line = lines.collect::<Vec<_>>().join(" ").replace(char::is_control, " ");
        Some(line.trim().to_owned()).filter(|line| !line.is_empty())
    }
}

fn read_end(mut pipe: PipeReader) -> Vec<u8> {
    let mut end = Vec::new();
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = pipe.read(&mut buffer) {
        end.extend_from_slice(&buffer[..length]);
        end.drain(..end.len().saturating_sub(LAST_WORDS_BYTES));
    }
    end
}
