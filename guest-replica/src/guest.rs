//! The guest's event loop.
//!
//! Each iteration takes the epoll events, passes the messages to the [core](protocol::guest), and
//! runs its [turn](port::Port::turn).
//!
//! Before the guest sleeps, it sets its bell word and checks the registers again, so that it misses
//! no ring.

mod answers;
mod details;
mod disks;
mod driver;
mod erasing;
mod forced_turn;
mod queries;
mod report;
mod tickets;
mod timing;
mod voters;
pub(crate) mod waiting;
mod wall;

use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::time::Instant;

use nix::errno::Errno;
use nix::sys::epoll::EpollFlags;
use protocol::counters::ProcessCounters;
use protocol::guest::{self as core, Action, NotRestored};
use protocol::limits::HINTS_EVERY;
use protocol::messages::ToClient;
use protocol::replica::{Replica, StateFault};
use protocol::routes::Routes;
use protocol::tickets::Questions;
use shared_registers::ids::{Micros, OrderNumber};
use shared_registers::limits::MAX_CLIENTS;
use shared_registers::ticket::boot_time;
use shared_registers::words::News;

use crate::clients::Clients;
use crate::connections::{Bounds, Connections};
use crate::crashes::{self, Noting};
use crate::error::GuestError;
use crate::limits::{
    ACCEPT_PAUSE, ACCEPTS_PER_TURN, FILE_RETRY, FORGERIES_BURST, FORGERIES_RATE, RATE_BURST,
    USELESS_BURST, USELESS_RATE,
};
use crate::net::{
    BELL, FIRST_CONNECTION, LISTENER, Listener, Poll, STOP, STORE, Token, token_peer,
};
use crate::peers::Peers;
use crate::rate::Rate;
use crate::registers::Registers;
use crate::setup::{Setup, allow_connections};
use crate::sizing::Retention;
use crate::store::{Store, Writer, missing, owner};
use crate::supply::Supply;
use crate::trace::Trace;
use crate::{Factory, OR_MAJORITY_LIES};
use queries::QueryLimits;
pub use report::INVALID_PROPOSAL;
use report::{Observations, Transfer, after_panic};

/// The core's monotonic clock. It starts at zero.
struct Clock(Instant);

impl Clock {
    fn now(&self) -> Micros {
        Micros(u64::try_from(self.0.elapsed().as_micros()).unwrap_or(u64::MAX))
    }
}

/// Why the event loop stopped.
enum End {
    /// It was asked to stop.
    Stopped,
    /// The host has started or finished recovery, or has new files (R6).
    Stale,
    /// A register file was truncated, or its disk is full or broken.
    FileFailed,
    /// The state needs higher limits than this sandbox has.
    Outgrown,
    /// U7, U8: the state is wrong.
    BadState {
        fault: StateFault,
        /// Whether a guard is known to start the next guest.
        is_guarded: bool,
    },
}

/// What one run of the event loop needs, and a locked process cannot make (W2).
pub(crate) struct Resources {
    poll: Poll,
    writer: Writer,
}

impl Resources {
    pub(crate) fn new() -> Result<Resources, GuestError> {
        let poll = Poll::new().map_err(GuestError::system("create an epoll instance"))?;
        Ok(Resources { poll, writer: Writer::start()? })
    }
}

/// Runs a guest until `stop` is readable. Builds the state from the registers (P6), and rebuilds it
/// whenever the host has recovered.
pub(crate) fn run(
    setup: Setup,
    mut application: Factory,
    stop: impl AsFd,
) -> Result<(), GuestError> {
    // Check this before changing any of the server's files.
    let name = after_panic::check_owner(&setup, &mut application)?;
    if !setup.is_built_in.get() {
        crate::named::check_note(&setup)?;
    }
    allow_connections();
    let Some(listener) = begin(&setup, &stop)? else { return Ok(()) };
    loop {
        let end = run_once(&setup, &mut application, &name, &stop, &listener, Resources::new()?)?;
        if !starts_over(&setup, end, &stop)? {
            return Ok(());
        }
    }
}

/// As [`run`], in a locked process, which cannot start over. Returns whether a new one must (W5).
pub(crate) fn run_locked(
    setup: &Setup,
    mut application: Factory,
    stop: impl AsFd,
    resources: Resources,
) -> Result<bool, GuestError> {
    let name = owner::name_of(&mut application);
    let Some(listener) = begin(setup, &stop)? else { return Ok(false) };
    let end = run_once(setup, &mut application, &name, &stop, &listener, resources)?;
    starts_over(setup, end, &stop)
}

/// Returns `None` if stopped before it has its address.
fn begin(setup: &Setup, stop: impl AsFd) -> Result<Option<Listener>, GuestError> {
    #[cfg(feature = "faulty-guest")]
    crate::faulty::Faulty::chosen()?;
    let (guest, memory) = (format!("guest {}", setup.me), wall::memory_capacity(setup));
    for warning in Retention::of(&setup.cluster.limits).warnings(&guest, memory) {
        tracing::warn!("{warning}");
    }
    waiting::listen(setup, stop)
}

/// Logs why the event loop has ended, and returns whether it is to run again.
fn starts_over(setup: &Setup, end: End, stop: impl AsFd) -> Result<bool, GuestError> {
    match end {
        End::Stopped => Ok(false),
        End::Stale => {
            tracing::warn!("register files were replaced or recovered; rereading all streams");
            Ok(true)
        }
        End::Outgrown => {
            tracing::warn!(
                "the state outgrows this guest's `memory` or `disk`; its next one gets more. To \
                 avoid this, raise them in server.toml"
            );
            Ok(true)
        }
        End::BadState { fault, is_guarded } => {
            let advice = match fault {
                StateFault::Differs(_) => format!(
                    "this machine's memory may be faulty, or the servers may not run the same \
                     deterministic application; {OR_MAJORITY_LIES}"
                ),
                _ => "if this happens again, test this machine's memory".to_owned(),
            };
            if is_guarded {
                let why = format!("{fault}; a clean guest takes over; {advice}");
                return Err(GuestError::system("go on")(std::io::Error::other(why)));
            }
            tracing::error!("{fault}; building the state anew; {advice}");
            Ok(true)
        }
        End::FileFailed => {
            tracing::error!(
                "a register file in {} was cut short, or its disk is full or broken; this guest \
                 continues after host agent {} has restarted and repaired the file",
                setup.paths.registers(setup.me).display(),
                setup.me
            );
            Ok(!waiting::pause(stop, FILE_RETRY)?)
        }
    }
}

fn run_once(
    setup: &Setup,
    application: &mut Factory,
    name: &str,
    stop: impl AsFd,
    listener: &Listener,
    Resources { mut poll, writer }: Resources,
) -> Result<End, GuestError> {
    let (store, mut observed) = (setup.store(writer)?, Observations::new(setup));
    poll.watch(&stop, STOP, EpollFlags::EPOLLIN)
        .map_err(GuestError::system("watch for the stop signal"))?;
    let (clock, mut counters) = (Clock(Instant::now()), ProcessCounters::default());
    let Some(mut registers) = waiting::for_host(setup, &mut poll, &clock, &mut counters)? else {
        return Ok(End::Stopped);
    };
    registers.files.forget_guard_notice();
    missing::check_restored(setup, &registers, &store)?;
    let listener = listener.try_clone().map_err(GuestError::system("share the listener"))?;
    poll.watch(&listener, LISTENER, EpollFlags::EPOLLIN)
        .map_err(GuestError::system("watch the payload address"))?;
    poll.watch(store.event(), STORE, EpollFlags::EPOLLIN)
        .map_err(GuestError::system("watch the store"))?;
    let header = registers.write_header.clone();
    observed.crash = crashes::take_note(&header);
    let application = move || Box::new(Noting::new(application(), header.clone())) as _;
    let (mut core, panic) = after_panic::start_core(setup, Box::new(application), &registers.files);
    core.tick_every(setup.tick);
    if observed.crash.is_some() {
        core.replay_cautiously();
    }
    let routes = Routes::new(core.has_news_by_lane());
    let mut connections =
        Connections::new(setup.endpoint(), setup.keys(), Bounds::default(), routes);
    connections.succession = setup.succession();
    let client_rate = setup.cluster.limits.client_rate;
    let guest = Guest {
        clock,
        core,
        spin: Micros(setup.cluster.timing.spin_us),
        now: Micros(0),
        last_timed: OrderNumber(0),
        name,
        setup,
        allows_marks: setup.allows_marks(),
        registers,
        connections,
        route: Vec::new(),
        clients: Clients::new(setup),
        rate: Rate::new(client_rate, RATE_BURST, MAX_CLIENTS),
        answered: Rate::new(client_rate - client_rate / 4, RATE_BURST, MAX_CLIENTS),
        useless: Rate::new(USELESS_RATE, USELESS_BURST, MAX_CLIENTS),
        forgeries: Rate::new(FORGERIES_RATE, FORGERIES_BURST, setup.cluster.n()),
        query_limits: QueryLimits::new(client_rate),
        peers: Peers::new(setup),
        questions: Questions::default(),
        store,
        counters,
        observed,
        trace: Trace::default(),
        listener,
        accept_after: None,
        hints_at: Micros(0),
        transfer: None,
        out: Vec::new(),
        status: None,
        is_outgrown: false,
        prepared_at_turn: 0,
        erasure: erasing::Erasure::default(),
        poll,
    };
    tracing::info!("guest {} is listening on the payload network", setup.me);
    guest.run_and_report_panic(panic)
}

/// A guest's process.
struct Guest<'a> {
    clock: Clock,
    poll: Poll,
    core: core::Guest<'a>,
    /// How long to busy-poll before sleeping.
    spin: Micros,
    /// The time at the start of this turn, or after the last request executed in it. All other work
    /// is short compared with the time-outs.
    now: Micros,
    /// The last request after whose execution `now` was read.
    last_timed: OrderNumber,
    /// The application's name.
    name: &'a str,
    setup: &'a Setup,
    /// See [`Setup::allows_marks`].
    allows_marks: bool,
    registers: Registers,
    connections: Connections,
    /// Empty between two answers. It saves an allocation for each.
    route: Vec<Token>,
    clients: Clients<'a>,
    /// Limits the requests of each client.
    rate: Rate,
    /// Runs empty for a client whose answers come at three quarters of that rate, or faster.
    answered: Rate,
    /// Limits each client's duplicate and excess requests.
    useless: Rate,
    /// Limits the forged requests that each other guest forwards.
    forgeries: Rate,
    query_limits: QueryLimits,
    peers: Peers,
    /// The tickets that the host has been asked for.
    questions: Questions,
    store: Store,
    counters: ProcessCounters,
    observed: Observations,
    trace: Trace,
    listener: Listener,
    /// Nothing is accepted before this; the listener is not watched meanwhile.
    accept_after: Option<Micros>,
    hints_at: Micros,
    /// The snapshot transfer in progress.
    transfer: Option<Transfer>,
    /// The core's pending actions.
    out: Vec<Action>,
    /// The status reply, cached for this turn.
    status: Option<ToClient>,
    is_outgrown: bool,
    /// U18: how many turns were missed when the state was last stored anew.
    prepared_at_turn: u64,
    erasure: erasing::Erasure,
}

impl Guest<'_> {
    fn run(&mut self) -> Result<End, GuestError> {
        let mut ready = Vec::new();
        loop {
            if self.registers.is_stale() {
                self.registers.files.suspend_wait_word();
                return Ok(if self.registers.faulted() { End::FileFailed } else { End::Stale });
            }
            let more = self.turn(&ready)?;
            if let Some(fault) = self.core.replica().and_then(Replica::state_fault) {
                self.registers.files.report_bad_state();
                return Ok(End::BadState { fault, is_guarded: self.guard_notice().is_some() });
            }
            if self.is_outgrown {
                return Ok(End::Outgrown);
            }
            ready.clear();
            let more = more || self.spin(&mut ready)?;
            let nap = if more { Micros(0) } else { self.prepare_sleep() };
            if ready.is_empty() {
                self.wait(nap, &mut ready)?;
            }
            self.registers.files.wake();
            if ready.iter().any(|(token, _)| *token == STOP) {
                tracing::info!("asked to stop");
                return Ok(End::Stopped);
            }
        }
    }

    /// A guest that has outgrown its limits leaves the manifest of the snapshot that it was fetching.
    fn finish(self, end: End) -> Result<End, GuestError> {
        if let (End::Outgrown, Some(manifest)) = (&end, self.core.fetched_manifest()) {
            let left = self.store.leave_manifest(manifest);
            left.map_err(GuestError::system("store a snapshot's manifest"))?;
        }
        Ok(end)
    }

    fn wait(
        &mut self,
        at_most: Micros,
        ready: &mut Vec<(Token, EpollFlags)>,
    ) -> Result<(), GuestError> {
        self.poll.wait(at_most, ready).map_err(GuestError::system("wait for events"))
    }

    /// Busy-polls for the configured time, which saves a wake-up. Returns whether there is work.
    fn spin(&mut self, ready: &mut Vec<(Token, EpollFlags)>) -> Result<bool, GuestError> {
        if self.spin == Micros(0) {
            return Ok(false);
        }
        let until = self.clock.now().plus(self.spin);
        let wanted = self.core.wanted();
        while ready.is_empty() && !self.has_news(wanted) {
            if self.clock.now() >= until {
                return Ok(false);
            }
            // A machine has one processor, and requests and replies pass through another thread.
            if matches!(*self.setup.supply, Supply::Machine(_)) {
                std::thread::yield_now();
            }
            self.wait(Micros(0), ready)?;
        }
        Ok(true)
    }

    fn has_news(&self, wanted: News) -> bool {
        let files = &self.registers.files;
        files.has_news(wanted) || self.questions.has_tickets(files) || self.core.has_voucher(files)
    }

    /// Tells the host that this guest is about to sleep, and checks for records again. Returns how
    /// long the guest may sleep.
    fn prepare_sleep(&mut self) -> Micros {
        let wanted = self.core.wanted();
        self.registers.files.doze(wanted);
        if self.has_news(wanted) {
            return Micros(0);
        }
        let now = self.clock.now();
        let deadlines = [
            self.core.next_deadline(),
            self.connections.next_deadline(),
            self.peers.next_deadline(),
            self.registers.next_deadline(),
            self.accept_after,
            Some(self.hints_at),
        ];
        let next = deadlines.into_iter().flatten().min();
        next.map_or(HINTS_EVERY, |at| at.since(now)).min(HINTS_EVERY)
    }

    /// One iteration. Returns whether there is more to do at once.
    fn turn(&mut self, ready: &[(Token, EpollFlags)]) -> Result<bool, GuestError> {
        let now = self.clock.now();
        self.now = now;
        self.status = None;
        self.trace.begin_turn(now);
        let mut rung = false;
        self.core.set_store_fails(self.store.fails());
        for (token, flags) in ready {
            match *token {
                LISTENER => self.accept(now)?,
                BELL => {
                    self.registers.on_bell(now, *flags, &mut self.counters);
                    rung = true;
                }
                STORE => self.on_stored(now),
                FIRST_CONNECTION.. => {
                    self.connections.on_event(*token, *flags, &mut self.counters);
                }
                other => {
                    if let Some(peer) = token_peer(other) {
                        self.peers.advance(peer, None, now);
                    }
                }
            }
        }
        self.run_timers(now)?;
        // K4: after the sockets are read, so that no forwarded request is ahead of its key.
        if let Some(all) = self.clients.refresh(&self.registers.header, &mut self.connections) {
            self.core.step(now, core::Event::Clients(all), &mut self.out);
        }
        self.exchange_tickets();
        self.serve();
        let more = !self.observed.has_panicked && self.run_core(rung)?;
        self.trace.end_turn();
        self.connections.flush(&self.poll);
        if !self.registers.has_bell() {
            // Without its host the guest cannot propose. Save its clients the wait for `T_resend`.
            self.connections.hang_up();
        }
        Ok(more || self.connections.has_ready())
    }

    /// Handles expired deadlines, and checks that the store's thread is alive.
    fn run_timers(&mut self, now: Micros) -> Result<(), GuestError> {
        self.store.check()?;
        self.connections.close_expired(boot_time(), &mut self.counters);
        self.connections.run_timers(now, &mut self.counters);
        self.registers.reconnect_bell(now, &self.poll, &mut self.counters)?;
        if self.accept_after.is_some_and(|at| now >= at) {
            self.accept_after = None;
            self.watch_listener(EpollFlags::EPOLLIN)?;
        }
        Ok(())
    }

    fn watch_listener(&self, flags: EpollFlags) -> Result<(), GuestError> {
        self.poll
            .change(&self.listener, LISTENER, flags)
            .map_err(GuestError::system("watch the payload address"))
    }

    fn accept(&mut self, now: Micros) -> Result<(), GuestError> {
        for _ in 0..ACCEPTS_PER_TURN {
            match self.listener.accept() {
                Ok(accepted) => {
                    let opened =
                        self.connections.open(accepted, now, &self.poll, &mut self.counters);
                    if let Err(error) = opened {
                        tracing::debug!(%error, "cannot set up an accepted connection");
                        self.counters.connections_dropped += 1;
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if out_of_descriptors(&error) => {
                    tracing::debug!(%error, "cannot accept a connection");
                    self.counters.connections_dropped += 1;
                    self.accept_after = Some(now.plus(ACCEPT_PAUSE));
                    return self.watch_listener(EpollFlags::empty());
                }
                // The other end went away before it was accepted.
                Err(_) => self.counters.handshakes_abandoned += 1,
            }
        }
        Ok(())
    }

    /// Tells the core which snapshots are now stored, so that it can claim them.
    fn on_stored(&mut self, now: Micros) {
        for checkpoint in self.store.take_stored(&mut self.counters) {
            self.store.report_mended(&self.registers.write_header);
            self.core.step(now, core::Event::Stored(checkpoint), &mut self.out);
        }
    }

    /// Runs the core's turn. Returns whether it has more to do at once.
    fn run_core(&mut self, rung: bool) -> Result<bool, GuestError> {
        for event in self.peers.take_events() {
            self.core.step(self.now, event, &mut self.out);
        }
        let look = self.check_host(rung);
        let (mut port, mut io) = self.split();
        let turn = port.turn(look, &mut io).map_err(|why| match why {
            NotRestored::Application => owner::not_restored(self.setup, self.name),
            NotRestored::Snapshot => GuestError::Snapshot { path: self.setup.paths.cluster_toml() },
        })?;
        if let Some(writer) = turn.damaged {
            self.registers.on_damage(writer);
        }
        if turn.records_lost {
            return Err(owner::records_lost(self.setup));
        }
        // The turn has acknowledged the present host agent, for which the permission then counts.
        if self.allows_marks && !self.registers.files.marks_votes() {
            self.registers.files.allow_marks();
        }
        self.retry_polls();
        #[cfg(feature = "faulty-guest")]
        if let Some(notice) = self.connections.faulty.decoys.wait() {
            self.core.step(self.now, core::Event::Dropped(notice), &mut self.out);
            return Ok(true);
        }
        Ok(turn.more)
    }

    /// Does the periodic checks if they are due. Returns whether the core should reread the host's
    /// hints, which it also does after a ring.
    fn check_host(&mut self, rung: bool) -> bool {
        let now = self.now;
        let due = now >= self.hints_at;
        if due {
            self.log_transfer(now);
            let fetched = self.core.transfer().map_or(0, |(progress, _)| progress.bytes.1);
            self.observed.wall.on_footprint(now, self.core.replica().and_then(Replica::footprint));
            self.is_outgrown = self.observed.wall.is_outgrown(now, &self.store, fetched);
            self.registers.drain_bell(now, &mut self.counters);
            self.observe(now);
            self.prepare_for_forced_turn();
            self.erase_old_data();
            self.hints_at = now.plus(HINTS_EVERY);
            self.registers.check_full();
        }
        rung || due
    }
}

/// Whether the process or the system can open no more files for now.
fn out_of_descriptors(error: &std::io::Error) -> bool {
    let errors = [Errno::EMFILE, Errno::ENFILE, Errno::ENOBUFS, Errno::ENOMEM];
    error.raw_os_error().is_some_and(|code| errors.contains(&Errno::from_raw(code)))
}
