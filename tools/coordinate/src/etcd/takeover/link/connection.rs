//! One session of ssh with `difato etcd member-steps` on a machine of etcd.
//!
//! It uses sockets and not pipes, because another thread can end a wait on a socket.

use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};

use anyhow::{Context, Error, Result, anyhow};
use serde::de::DeserializeOwned;

use super::Streams;
use super::calls::{self, Sockets};
use crate::etcd::takeover::agent::Step;
use crate::etcd::takeover::wire::{self, StepError, Stream};

pub(in crate::etcd::takeover) struct Connection {
    sockets: Arc<Sockets>,
    ssh: JoinHandle<Result<u64>>,
}

pub(super) fn is_drop(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

impl Connection {
    /// Starts ssh. The first step shows whether that has worked.
    pub(in crate::etcd::takeover) fn open(machine: &str) -> Result<Connection> {
        let (input, to) = UnixStream::pair().context("cannot create a socket")?;
        let (from, mut output) = UnixStream::pair().context("cannot create a socket")?;
        let name = machine.to_owned();
        let ssh = thread::spawn(move || {
            let words = ["difato", "etcd", "member-steps"];
            cluster_tools::converse(&name, &words, OwnedFd::from(input).into(), move |answers| {
                Ok(io::copy(answers, &mut output)?)
            })
        });
        let sockets = Sockets { machine: machine.into(), to, from, is_cut: false.into() };
        Ok(Connection { sockets: Arc::new(sockets), ssh })
    }

    /// Runs a step that the run waits for.
    pub(super) fn exchange<T: DeserializeOwned>(
        &mut self,
        step: &Step,
        streams: Streams<'_>,
    ) -> io::Result<Result<T, StepError>> {
        calls::listed(&self.sockets.clone(), || self.exchange_unlisted(step, streams))
    }

    /// Runs a step in the background.
    pub(in crate::etcd::takeover) fn exchange_unlisted<T: DeserializeOwned>(
        &mut self,
        step: &Step,
        streams: Streams<'_>,
    ) -> io::Result<Result<T, StepError>> {
        let (mut to, mut from) = (&self.sockets.to, &self.sockets.from);
        wire::send_message(&mut to, step)?;
        wire::send_stream(&mut to, |to| io::copy(&mut streams.reader(), to))?;
        io::copy(&mut Stream::new(&mut from), &mut streams.writer()?)?;
        wire::receive_message(&mut from)
    }

    pub(super) fn send_beat(&mut self) -> io::Result<()> {
        wire::send_beat(&mut &self.sockets.to)
    }

    pub(super) fn is_cut(&self) -> bool {
        self.sockets.is_cut.load(Ordering::Relaxed)
    }

    /// Returns what ssh has said, if that explains the `error`.
    pub(super) fn close(self, error: io::Error) -> Error {
        // The ssh of a connection that was cut may still be waiting for its machine.
        if self.is_cut() {
            return anyhow!("it has not answered in time");
        }
        drop(self.sockets);
        if !is_drop(&error) {
            return error.into();
        }
        let ended = self.ssh.join().unwrap_or_else(|panic| resume_unwind(panic));
        ended.err().unwrap_or_else(|| anyhow!("the connection has ended"))
    }
}
