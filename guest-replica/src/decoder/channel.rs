//! The socket between a decoder and its parent. It carries numbers of 8 bytes, and bytes behind
//! their length. The parent's end bounds the time and the size of each answer.

use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use super::Budget;

/// No single wait counts for more, so a command that was suspended goes on.
const WAIT: Duration = Duration::from_millis(250);

/// One end. What was sent leaves at the next read.
pub struct Channel {
    input: BufReader<Socket>,
    output: BufWriter<Socket>,
    /// How many more bytes may be read.
    allowed: u64,
}

impl Channel {
    pub(super) fn new(stream: UnixStream) -> io::Result<Channel> {
        let socket = |stream| Socket { stream, patience: Duration::MAX };
        let input = BufReader::new(socket(stream.try_clone()?));
        Ok(Channel { input, output: BufWriter::new(socket(stream)), allowed: u64::MAX })
    }

    pub(super) fn timed(stream: UnixStream) -> io::Result<Channel> {
        stream.set_read_timeout(Some(WAIT))?;
        stream.set_write_timeout(Some(WAIT))?;
        Channel::new(stream)
    }

    pub(super) fn allow(&mut self, budget: Budget) {
        self.allowed = budget.answer_bytes;
        self.input.get_mut().patience = budget.time;
        self.output.get_mut().patience = budget.time;
    }

    /// Sends a number.
    pub fn send_number(&mut self, number: u64) -> io::Result<()> {
        self.output.write_all(&number.to_le_bytes())
    }

    /// Sends yes or no.
    pub fn send_flag(&mut self, flag: bool) -> io::Result<()> {
        self.send_number(flag.into())
    }

    /// Sends bytes.
    pub fn send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.send_number(bytes.len() as u64)?;
        self.output.write_all(bytes)
    }

    /// Reads any number.
    pub fn number(&mut self) -> io::Result<u64> {
        let mut word = [0; 8];
        self.fill(&mut word)?;
        Ok(u64::from_le_bytes(word))
    }

    /// Reads a number of at most `max`.
    pub fn count(&mut self, max: usize) -> io::Result<usize> {
        let count = usize::try_from(self.number()?).ok();
        count.filter(|count| *count <= max).ok_or(ErrorKind::InvalidData.into())
    }

    /// Reads yes or no.
    pub fn flag(&mut self) -> io::Result<bool> {
        Ok(self.count(1)? == 1)
    }

    /// Reads at most `max` bytes.
    pub fn bytes(&mut self, max: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.count(max.min(self.allowed) as usize)?];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads exactly `N` bytes.
    pub fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        self.bytes(N as u64)?.try_into().map_err(|_| ErrorKind::InvalidData.into())
    }

    fn fill(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.allowed =
            self.allowed.checked_sub(bytes.len() as u64).ok_or(ErrorKind::InvalidData)?;
        self.output.flush()?;
        self.input.read_exact(bytes)
    }
}

struct Socket {
    stream: UnixStream,
    /// How long all further calls may take together.
    patience: Duration,
}

impl Socket {
    fn wait(
        &mut self,
        mut call: impl FnMut(&UnixStream) -> io::Result<usize>,
    ) -> io::Result<usize> {
        while !self.patience.is_zero() {
            let began = Instant::now();
            let result = call(&self.stream);
            self.patience = self.patience.saturating_sub(began.elapsed().min(WAIT));
            if !result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
                return result;
            }
        }
        Err(ErrorKind::TimedOut.into())
    }
}

impl Read for Socket {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.wait(|mut stream| stream.read(bytes))
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wait(|mut stream| stream.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
