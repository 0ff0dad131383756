//! Builds a [`Status`] from the guest's state.

use shared_registers::ids::Micros;

use super::{Core, Counters, Guest};
use crate::leftovers::ACTIVE_MS;
use crate::messages::{CatchingUp, Stage, Status};

impl Counters {
    fn list(&self, out: &mut Vec<(String, u64)>) {
        let all = [
            ("orders_forged", self.orders_forged),
            ("forwards_known", self.forwards_known),
            ("not_at_work", self.not_at_work),
            ("subscriptions_refused", self.subscriptions_refused),
            ("times_behind", self.times_behind),
            ("snapshots_restored", self.snapshots_restored),
            ("snapshot_bytes_fetched", self.snapshot_bytes_fetched),
            ("snapshot_lies", self.snapshot_lies),
            ("frames_written", self.frames_written),
            ("frames_given_up", self.frames_given_up),
        ];
        out.extend(all.map(|(name, value)| (name.to_owned(), value)));
    }
}

impl Guest<'_> {
    /// Returns the guest's status. [`port::status`](super::port::status) adds the host's.
    pub fn status(&self, now: Micros) -> Status {
        let me = self.config.replica.me;
        let mut status = match &self.core {
            Core::Replica { replica, active } => {
                let catching_up = (!active).then(CatchingUp::default);
                // R9: listeners begin behind what servers say here.
                let delivered = self.held.last(replica.last_delivered());
                let mut status = Status { catching_up, delivered, ..replica.status() };
                let stalled = replica.stalled_for(now).0 / 1_000;
                status.counters.push(("stalled_ms".to_owned(), stalled));
                status.counters.push((ACTIVE_MS.to_owned(), replica.active_for(now).0 / 1_000));
                status
            }
            Core::CatchingUp(_) => {
                let catching_up = Some(self.catch_up_status());
                Status { id: me, catching_up, ..Status::default() }
            }
        };
        self.counters.list(&mut status.counters);
        self.queries.list(&mut status.counters);
        self.polls.list(&mut status.counters);
        status.counters.push(("answers_given_up".to_owned(), self.held.given_up()));
        let still = self.host_stalled_for().unwrap_or(Micros(0));
        status.counters.push(("host_still_ms".to_owned(), still.0 / 1_000));
        status
    }

    /// For how long the host agent has shown nothing new, if it is stalled.
    pub fn host_stalled_for(&self) -> Option<Micros> {
        // A host with a slow disk stands still during each sync, and yet it serves.
        let lag = self.replica().map_or(Micros(0), |replica| replica.lag());
        self.pulse.stalled_for(self.config.exchange).filter(|still| *still > lag.plus(lag))
    }

    fn catch_up_status(&self) -> CatchingUp {
        let Some((progress, from)) = self.transfer() else {
            return CatchingUp { stage: Stage::Looking, ..CatchingUp::default() };
        };
        CatchingUp {
            stage: Stage::Fetching,
            parts: (progress.parts.0 as u64, progress.parts.1 as u64),
            bytes: progress.bytes,
            from,
        }
    }
}
