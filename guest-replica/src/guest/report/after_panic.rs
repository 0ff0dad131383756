//! Keeps a guest whose application panics again and again alive for the operator (U10).
//!
//! Such a guest ends within milliseconds of its start, and its guard waits up to 30 s before it
//! starts the next one. So no status query would reach it, and from another machine the server
//! would look switched off. Instead, the guest drops its application and state, and answers status
//! queries for a minute. It reads no record and writes none. Then its panic goes on.
//!
//! Only a panic of this process leads here. A note alone does not, so an intruder cannot delay its
//! successor, and a corrected program or a guest with more memory starts at once.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use protocol::application::Log;
use protocol::guest::{self as core, Applications, port};
use shared_registers::ids::Micros;

use crate::Factory;
use crate::crashes::{self, CrashNote};
use crate::error::GuestError;
use crate::guest::{End, Guest};
use crate::net::STOP;
use crate::registers::Files;
use crate::setup::Setup;
use crate::store::owner;

/// The guest stays until it has this age. After a process that has lived for over a minute, a guard
/// starts the next one without a long pause, so some guest is nearly always there to answer.
const STAYS_UNTIL: Duration = Duration::from_secs(61);
/// A guard writes its notice within this time. Without one, whoever has started the guest may be
/// waiting for it to end.
const GUARD_SHOWS_WITHIN: Duration = Duration::from_secs(1);
/// The guest asks the host for no rings, because its unread records would keep it awake. It looks
/// for the tickets of new connections this often instead.
const LOOK_EVERY: Micros = Micros::from_ms(20);

type Panic = Box<dyn Any + Send>;

/// [`owner::check`], whose trial `restore` may panic before the guest has its address. That panic
/// is put off until the first use of `application`, so the application never gets the state.
pub(in crate::guest) fn check_owner(
    setup: &Setup,
    application: &mut Factory,
) -> Result<String, GuestError> {
    let name = owner::name_of(application);
    catch_unwind(AssertUnwindSafe(|| owner::check(setup, application))).unwrap_or_else(|panic| {
        let mut panic = Some(panic);
        *application = Box::new(move || resume_unwind(panic.take().expect("it unwinds only once")));
        Ok(name)
    })
}

/// Creates the core. If the application panics meanwhile, returns an idle core and that panic.
pub(in crate::guest) fn start_core<'a>(
    setup: &Setup,
    application: Applications<'a>,
    files: &Files,
) -> (core::Guest<'a>, Option<Panic>) {
    match catch_unwind(AssertUnwindSafe(|| port::start(setup.config(), application, files))) {
        Ok(core) => (core, None),
        Err(panic) => (idle_core(setup, files), Some(panic)),
    }
}

/// A core that is never given a record. To clients and other guests it is one that catches up.
fn idle_core<'a>(setup: &Setup, files: &Files) -> core::Guest<'a> {
    port::start(setup.config(), Box::new(|| Box::new(Log)), files)
}

impl Guest<'_> {
    /// Runs the event loop, unless the application has panicked `at_start`. A panic ends the
    /// process, but only after a while if the guests before this one have ended in the same call.
    pub(in crate::guest) fn run_and_report_panic(
        mut self,
        at_start: Option<Panic>,
    ) -> Result<End, GuestError> {
        let (panic, blamed) = match at_start {
            Some(panic) => (panic, self.observed.crash),
            None => match catch_unwind(AssertUnwindSafe(|| self.run())) {
                Ok(end) => return self.finish(end?),
                Err(panic) => {
                    let header = &self.registers.write_header;
                    (panic, self.observed.crash.and_then(|it| crashes::blamed_again(header, it)))
                }
            },
        };
        if let Some(blamed) = blamed
            && self.answer_until_stopped(blamed)?
        {
            return Ok(End::Stopped);
        }
        resume_unwind(panic)
    }

    /// Answers status queries for a limited time. Returns whether the guest was asked to stop.
    fn answer_until_stopped(&mut self, blamed: CrashNote) -> Result<bool, GuestError> {
        tracing::error!(
            "the application has panicked in {blamed} again. For up to a minute this guest only \
             answers `difato status`; restart the server to try again at once"
        );
        // The state may be half changed, and so may the frames and replies that are pending.
        self.core = idle_core(self.setup, &self.registers.files);
        (self.observed.crash, self.observed.has_panicked) = (Some(blamed), true);
        self.connections.hang_up();
        let (began, mut ready) = (Instant::now(), Vec::new());
        while self.setup.started.elapsed() < STAYS_UNTIL
            && (self.guard_notice().is_some() || began.elapsed() < GUARD_SHOWS_WITHIN)
            && !self.registers.is_stale()
        {
            self.out.clear();
            self.turn(&ready)?;
            // U6: the guard would otherwise take this guest for one that hangs.
            self.registers.files.raise_wait_word(false);
            self.registers.drain_bell(self.now, &mut self.counters);
            if self.registers.has_bell() && self.registers.files.must_ring() {
                self.registers.ring(self.now, &mut self.counters);
            }
            ready.clear();
            self.wait(LOOK_EVERY, &mut ready)?;
            if ready.iter().any(|(token, _)| *token == STOP) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
