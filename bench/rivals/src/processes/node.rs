//! The event loop of a server process: sockets, disk and clock around a [`RivalServer`].

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use bytes::Bytes;
use protocol::application::EchoSized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::Micros;

use super::control::{Figures, Instruction, Report, Settings, Setup};
use super::disk::Disk;
use super::link::{Link, exchange};
use super::sockets::Sockets;
use super::{RunError, now};
use crate::crypto::Keys;
use crate::erratic::Erratic;
use crate::limits::MAX_LATE_MESSAGES;
use crate::message::{Message, decode, encode};
use crate::server::{self, Recipient, RivalServer};
use crate::streamlet::messages::StreamletMessage;

/// Runs one server of the application `echo-sized` until its parent closes standard input.
pub fn serve() -> Result<(), RunError> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    if socket.local_addr().is_err() {
        let why = "this command is not started by hand; try `difato rival streamlet demo`";
        return Err(RunError::BadOptions(why.into()));
    }
    let mut parent = Link::unix(socket)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    listener.set_nonblocking(true)?;
    parent.send(&encode(&Report::Listening(listener.local_addr()?.port())));
    while !parent.closed {
        exchange([&mut parent], None, now().plus(Micros::from_ms(1000)))?;
        if let Some(frame) = parent.receive() {
            return Node::new(decode(&frame)?, parent, listener)?.run();
        }
    }
    Ok(())
}

struct Node {
    id: u16,
    settings: Settings,
    server: Box<dyn RivalServer>,
    disk: Disk,
    parent: Link,
    sockets: Sockets,
    erratic: Option<Erratic>,
    rng: ChaCha8Rng,
    /// Late messages, by the time at which they leave and a random number.
    late: BTreeMap<(Micros, u64), (Recipient, Bytes)>,
    undecodable: u64,
}

impl Node {
    fn new(setup: Setup, parent: Link, listener: TcpListener) -> Result<Node, RunError> {
        let Setup { settings, id, seed, public, token, log } = setup;
        let keys = Keys::ed25519(settings.config, id, &seed, public);
        let (disk, records) = Disk::open(&log, settings.sync)?;
        let mut rng = ChaCha8Rng::seed_from_u64(now().0);
        let erratic =
            settings.faulty.contains(&id).then(|| Erratic::new(keys.clone(), rng.random()));
        let server = server::start(keys, Box::new(EchoSized), &records)?;
        let (sockets, late) = (Sockets::new(listener, token), BTreeMap::new());
        Ok(Node { id, settings, server, disk, parent, sockets, erratic, rng, late, undecodable: 0 })
    }

    fn run(mut self) -> Result<(), RunError> {
        let mut frames = Vec::new();
        while !self.parent.closed {
            self.follow_instructions()?;
            self.step(&frames)?;
            while let Some(due) = self.late.first_entry().filter(|first| first.key().0 <= now()) {
                let (to, bytes) = due.remove();
                self.sockets.send(to, &bytes);
            }
            let next_late = self.late.keys().next().map_or(Micros(u64::MAX), |(at, _)| *at);
            frames = self.sockets.turn(&mut self.parent, self.server.deadline().min(next_late))?;
        }
        Ok(())
    }

    fn follow_instructions(&mut self) -> Result<(), RunError> {
        while let Some(frame) = self.parent.receive() {
            match decode(&frame)? {
                Instruction::Peers(peers) => self.sockets.set_peers(&peers),
                Instruction::Query => {
                    let mut progress = self.server.progress();
                    progress.invalid += self.undecodable;
                    let figures = Figures { id: self.id, progress, sent: self.sockets.sent };
                    self.parent.send(&encode(&Report::Figures(Box::new(figures))));
                }
            }
        }
        Ok(())
    }

    fn step(&mut self, frames: &[Bytes]) -> io::Result<()> {
        let inbox: Vec<Message> = frames.iter().filter_map(|frame| decode(frame).ok()).collect();
        self.undecodable += (frames.len() - inbox.len()) as u64;
        let effects = self.server.step(now(), inbox);
        self.disk.write(&effects)?;
        for (to, message) in &effects.messages {
            self.send(*to, message);
        }
        if self.settings.watched && !effects.notes.is_empty() {
            self.parent.send(&encode(&Report::Notes(effects.notes)));
        }
        Ok(())
    }

    fn send(&mut self, to: Recipient, message: &Message) {
        let valid = encode(message);
        for to in to.each(self.id, self.settings.config.n()) {
            let sent = match &mut self.erratic {
                Some(erratic) => erratic.distort(message),
                None => Some((Micros(0), valid.clone())),
            };
            let Some((delay, bytes)) = sent else { continue };
            let delay = delay.plus(self.network_delay(message));
            if delay == Micros(0) {
                self.sockets.send(to, &bytes);
            } else if self.late.len() < MAX_LATE_MESSAGES {
                self.late.insert((now().plus(delay), self.rng.random()), (to, bytes));
            }
        }
    }

    /// Streamlet's proposals stay on time. A late one gets no votes, so no chain would fork.
    fn network_delay(&mut self, message: &Message) -> Micros {
        let Settings { config, late, .. } = self.settings;
        let is_late = late.is_some_and(|(from, to)| (from..=to).contains(&config.epoch_at(now())));
        match message {
            Message::Reply(_) | Message::Streamlet(StreamletMessage::Propose(_)) => Micros(0),
            _ if is_late => Micros(self.rng.random_range(config.epochs(2).0..config.epochs(4).0)),
            _ => Micros(0),
        }
    }
}
