//! The host agent's process: an epoll event loop that gives the [`Host`](crate::host::Host) state
//! machine its files, sockets and clocks. The host is the trusted half of a server. It checks what
//! its untrusted guest writes into shared memory, and replicates it to the other hosts, its
//! *peers*. The *doorbell* is a socket on which host and guest wake each other.
//!
//! The loop runs on one thread, so the host needs no locks. It must never wait without a bound for
//! the guest or a peer, or one of them could stall the server. It sleeps until the doorbell, a
//! link, a signal or a completed sync has an event. Name lookups and background syncs have their
//! own threads. Only a host that *syncs first*, before it sends a record, waits for its disk here
//! (R10).
//!
//! Each iteration does the most urgent work first:
//!
//! * Admit the guest's frames, give it tickets, and wake it if it waits for either.
//! * Send the new records to the peers.
//! * Read from the peers, and wake the guest if it waits for what arrived.
//!
//! `docs/internals/protocol` has the rules that labels such as R10 name, and a glossary.

mod doorbell;
mod error;
mod leftovers;
mod servers;
mod stalls;
mod startup;

use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nix::errno::Errno;
use nix::sys::epoll::{EpollEvent, EpollTimeout};
use nix::sys::signalfd::SignalFd;
use nix::time::ClockId;
use shared_registers::cluster::Paths;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::layout::{OUTDATED, read};

use self::doorbell::Bell;
pub use self::error::AgentError;
use self::error::system;
use self::leftovers::Leftovers;
use self::startup::Setup;
use crate::clients::{self, ClientFile, Stamp};
use crate::details::Details;
use crate::files;
use crate::host::{Input, Now};
use crate::limits::{CLIENTS_POLL_MS, EVENTS_PER_TURN, GATHER_MAX_MS, GATHER_PART, GATHER_STEPS};
use crate::net::{FIRST_TOKEN, Level, Log, MappedHost, Net};
use crate::probes::Probes;
use crate::syncs::Syncs;

/// Which host agent to run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster's folder.
    pub dir: PathBuf,
    /// The server.
    pub id: u16,
}

/// Runs the host agent of one server until SIGTERM or SIGINT. Both are blocked in the calling
/// thread: call this from a process's only thread, or before others are made.
/// `debug_log` gets a line for each record, refusal and sync, and must not block.
///
/// # Errors
///
/// Every error is a message for the operator. The caller prints it and exits with code 2.
pub fn run(
    options: &Options,
    log: &mut dyn FnMut(Level, &str),
    debug_log: Option<&mut dyn FnMut(&str)>,
) -> Result<(), AgentError> {
    let setup = Setup::load(options)?;
    let me = setup.me;
    let lock = files::lock(&setup.paths, me, log)?;
    let (mut agent, read_file) = Agent::start(setup, log)?;
    let details = debug_log.map(|debug_log| Details::start(&mut agent.host, debug_log));
    let served = agent.serve(&read_file, log, details);
    // The mark that forbids the use of an outdated file must survive a reboot (R13).
    if agent.host.registers().header(read::RECOVERING) == OUTDATED {
        // The error that names the cause matters more than one of this sync.
        let _ = read_file.sync_all();
    }
    served?;
    agent.close(&read_file)?;
    drop(lock);
    log(Level::Info, &format!("host agent {me} stopped"));
    Ok(())
}

fn now(start: Instant) -> Now {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let micros = |time: Duration| Micros(time.as_micros() as u64);
    let raw = ClockId::CLOCK_MONOTONIC_RAW.now().expect("Linux has this clock");
    Now { wall: micros(wall), mono: micros(start.elapsed()), raw: micros(raw.into()) }
}

// The epoll tokens of the fixed event sources. Those of connections begin at `FIRST_TOKEN`.
const LISTENER: u64 = 0;
const SIGNALS: u64 = 1;
const BELL_LISTENER: u64 = 2;
const BELL: u64 = 3;
const SYNCED: u64 = 4;
const _: () = assert!(SYNCED < FIRST_TOKEN);

struct Agent {
    me: ServerId,
    paths: Paths,
    host: MappedHost,
    net: Net,
    probes: Probes,
    /// Lookup results for the hosts that `cluster.toml` gives by name.
    names: Receiver<(ServerId, Result<SocketAddr, String>)>,
    bell: Bell,
    signals: SignalFd,
    start: Instant,
    /// The period at which hosts send each other `LENGTHS`, their record counts and heartbeat.
    exchange: Micros,
    /// How long the loop polls for work before it sleeps.
    spin: Micros,
    tick_at: Micros,
    /// When the last routine `LENGTHS` were sent.
    announced_at: Micros,
    /// How long this iteration's sync took, if that was longer than an exchange.
    slow_sync: Option<Micros>,
    /// When a full ring was logged last.
    full_logged: Option<Micros>,
    /// During recovery: the awaited hosts that were last logged, and when.
    waits_logged: Option<(u64, Micros)>,
    /// The wait for the peers' confirmation was logged (R13).
    has_logged_wait: bool,
    /// Whether the last log line about the sync mode said that a peer is away (R10).
    missed_a_peer: bool,
    /// The peers with another history that were last logged, one bit each (R12).
    differing: u32,
    /// The last value of `read::LOST_AT` that was logged.
    lost_at: u64,
    /// When to look for retired servers.
    retired_at: Micros,
    clients: ClientFile,
    /// When to look for changed clients.
    clients_at: Micros,
    /// `cluster.toml` when its addresses were last read.
    cluster_stamp: Stamp,
    syncs: Syncs,
    /// Present until the frames from before the start are consumed.
    leftovers: Option<Leftovers>,
}

impl Agent {
    /// Runs the event loop until a signal arrives.
    fn serve(
        &mut self,
        read_file: &File,
        log: &mut Log<'_>,
        mut details: Option<Details<'_>>,
    ) -> Result<(), AgentError> {
        let mut events = [EpollEvent::empty(); EVENTS_PER_TURN];
        let mut more = true;
        loop {
            if let Some(details) = &mut details {
                details.catch_up(&mut self.host);
            }
            let count = self.sleep(&mut events, more)?;
            self.admit_frames(log);
            // A PROPOSE is copied in one step and admitted in the next, so that its time stamp is
            // read after the copy (L1). The second call spares it a whole iteration.
            self.admit_frames(log);
            self.host.give_tickets(|peer| self.net.config.hosts.get(peer.index())?.1.clone());
            self.leftovers.take_if(|leftovers| !leftovers.excuse(&self.host));
            // The rest of the iteration shares this time, which saves a clock read per record.
            let now = now(self.start);
            self.syncs.poll(now, &mut self.host, log);
            // A guest waits for its own records only if one of them completes a quorum.
            more = self.ring_and_send(now, log);
            if !self.handle(&events[..count], now, log)? {
                return Ok(());
            }
            if let Some(here) = self.bell.take_presence_change(now.mono, self.exchange) {
                self.host.step(now, Input::AtDoorbell(here)).expect("only a frame can be at fault");
            }
            self.apply_lookups(log);
            self.refresh_servers(now, log)?;
            if now.mono >= self.clients_at {
                self.clients_at = now.mono.plus(Micros::from_ms(CLIENTS_POLL_MS));
                if let Err(error) = self.clients.refresh(&mut self.host, &mut self.net) {
                    log(Level::Error, &format!("ignored {}: {error}", self.clients.path.display()));
                }
            }
            // The guest gets a new client list before the peers get its notice (K2). The error is
            // ignored because a full disk must not stop the host, and `difato client` reports a
            // list that does not appear.
            let _ = clients::publish(&mut self.net, &self.host, read_file);
            self.log_histories(log);
            self.log_confirmation(now.mono, log);
            self.log_recovery(now.mono, log);
            self.log_sync_mode(now.mono, log);
            // Probe before the tick, which may end the wait for a peer that seems to be down (R13).
            self.probes.poll(now.mono, &mut self.host, &self.net);
            if now.mono >= self.tick_at {
                self.tick_at = now.mono.max(self.announced_at).plus(self.exchange);
                self.bell.drain();
                self.host.tick_silently(now);
                self.host.erase_old_records();
            }
            self.net.expire(now, &mut self.host, log);
            self.net.dial(now.mono);
            if self.slow_sync.is_none() {
                // Sending may need a sync, and the guest can vote meanwhile (R10).
                more |= self.ring_and_send(now, log);
            }
            // A slow sync has kept this host from reading. Take in what has arrived meanwhile
            // before sending again, so that one further sync covers it all (R10).
            if let Some(took) = self.slow_sync.take() {
                let count = self.wait(&mut events, EpollTimeout::ZERO)?;
                if !self.handle(&events[..count], self::now(self.start), log)? {
                    return Ok(());
                }
                self.gather_frames(took, log);
                more = true;
            }
        }
    }

    /// Dispatches the events of one wait. Returns false if a signal has arrived.
    fn handle(
        &mut self,
        events: &[EpollEvent],
        now: Now,
        log: &mut Log<'_>,
    ) -> Result<bool, AgentError> {
        for event in events {
            match event.data() {
                SIGNALS => {
                    if let Ok(Some(_)) = self.signals.read_signal() {
                        return Ok(false);
                    }
                }
                LISTENER => self.net.accept(now.mono),
                BELL_LISTENER => {
                    self.host.step(now, Input::Greet).expect("only a frame can be at fault");
                    self.bell.accept(&self.net.epoll);
                }
                // The loop polls `self.syncs`.
                SYNCED => {}
                BELL => self.bell.on_ring(event.events()),
                token => self.read_peer(token, now, log)?,
            }
        }
        Ok(true)
    }

    /// Wakes the guest and sends the peers what is new. Returns whether there may be more to send.
    ///
    /// Ringing and sending may each sync the read file. So a proposal that may go ahead of its sync
    /// is sent first (Y1), and the guest is rung again for what a sync has exposed.
    fn ring_and_send(&mut self, now: Now, log: &mut Log<'_>) -> bool {
        let began = self.mono();
        self.net.send_ahead(&mut self.host);
        self.ring();
        let mut more = self.net.send(now, &mut self.host, log);
        self.ring();
        let mut ended = self.mono();
        if ended >= self.lengths_due() {
            self.host.announce_lengths();
            more = self.net.send(now, &mut self.host, log);
            self.ring();
            ended = self.mono();
            self.announced_at = ended;
            // Align the tick with `LENGTHS`, so that an idle host wakes once for both.
            self.tick_at = now.mono;
        }
        let took = ended.since(began);
        if took >= self.exchange && self.host.registers().syncs_first() {
            self.slow_sync = Some(took);
        }
        more
    }

    /// When the next routine `LENGTHS` are due. They need all copied records on the disk, so they
    /// wait up to one more exchange for a sync that comes anyway (R10).
    fn lengths_due(&self) -> Micros {
        let due = self.announced_at.plus(self.exchange);
        if self.host.registers().has_unsynced_copies() { due.plus(self.exchange) } else { due }
    }

    /// After a slow sync, lets the guest answer the records that have come meanwhile. One sync then
    /// covers those, its votes and its proposals (R10).
    fn gather_frames(&mut self, sync_took: Micros, log: &mut Log<'_>) {
        self.host.publish_hints(now(self.start));
        self.bell.ring();
        let pause = Duration::from_micros(sync_took.0 / GATHER_PART);
        std::thread::sleep(pause.min(Duration::from_millis(GATHER_MAX_MS)));
        for _ in 0..GATHER_STEPS {
            self.admit_frames(log);
        }
    }

    fn ring(&mut self) {
        if self.host.must_ring() {
            self.bell.ring();
        }
    }

    fn mono(&self) -> Micros {
        Micros(self.start.elapsed().as_micros() as u64)
    }

    /// Waits for events, unless there is work; returns how many there are.
    fn sleep(&mut self, events: &mut [EpollEvent], more: bool) -> Result<usize, AgentError> {
        let has_work = |Agent { host, syncs, .. }: &Self| {
            host.has_frames() || host.registers().has_questions() || syncs.is_wanted(host)
        };
        let next = self.tick_at.min(self.lengths_due()).min(self.net.next_deadline());
        let spin_until = self.mono().plus(self.spin).min(next);
        while !more && self.spin > Micros(0) && self.mono() < spin_until {
            let count = self.wait(events, EpollTimeout::ZERO)?;
            if count > 0 || has_work(self) {
                return Ok(count);
            }
        }
        if !more {
            // The guest rings only a host that has announced its sleep, so check again afterwards.
            self.host.registers_mut().doze();
        }
        let wait = next.since(self.mono()).0.div_ceil(1000);
        let wait = if more || has_work(self) { 0 } else { wait };
        let timeout = EpollTimeout::try_from(wait).unwrap_or(EpollTimeout::MAX);
        let count = self.wait(events, timeout)?;
        self.host.registers_mut().wake();
        Ok(count)
    }

    fn wait(&self, events: &mut [EpollEvent], at_most: EpollTimeout) -> Result<usize, AgentError> {
        match self.net.epoll.wait(events, at_most) {
            Ok(count) => Ok(count),
            Err(Errno::EINTR) => Ok(0),
            Err(error) => Err(system("epoll")(error)),
        }
    }

    fn admit_frames(&mut self, log: &mut Log<'_>) {
        if !self.host.has_frames() {
            return;
        }
        let now = now(self.start);
        let turn = self.host.step(now, Input::Guest).expect("only a frame can be at fault");
        self.log_full(turn, log);
    }

    fn read_peer(&mut self, token: u64, now: Now, log: &mut Log<'_>) -> Result<(), AgentError> {
        let result = self.net.read(token, now, &mut self.host, log);
        let Ok(turn) = result else {
            // The host must stop, because its file is outdated or it was retired. The file gets a
            // mark, because the next start might meet only peers that do not know this (R13).
            self.host.registers().set_header(read::RECOVERING, OUTDATED);
            return Err(self.retired_error());
        };
        self.log_full(turn, log);
        Ok(())
    }

    /// Shuts down cleanly. Removes the doorbell socket, so that no guest waits on it.
    fn close(&mut self, read_file: &File) -> Result<(), AgentError> {
        // The socket may be gone already; the next start removes it anyway.
        let _ = std::fs::remove_file(self.paths.bell(self.me));
        let path = self.paths.read_file(self.me);
        files::close(self.host.registers(), read_file).map_err(AgentError::file(&path))
    }
}
