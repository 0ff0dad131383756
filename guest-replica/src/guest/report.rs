//! Turns the core's notes into log lines, and its state and the counters into status replies.

use protocol::guest::{Note, port};
use protocol::messages::Status;
use protocol::transfer::Progress;
use shared_registers::ids::{Micros, ServerId, Term};
use shared_registers::record::Reason;

use super::Guest;
use crate::limits::TRANSFER_LOG_EVERY;

/// A snapshot transfer in progress.
pub(super) struct Transfer {
    began: Micros,
    log_at: Micros,
}

impl Guest<'_> {
    pub(super) fn make_status(&self) -> Status {
        let mut status = port::status(self.now, &self.core, &self.registers.files);
        status.host_up = self.registers.has_bell();
        let mut counters = self.counters.clone();
        self.store.count(&mut counters);
        counters.list(&mut status.counters);
        status.counters.push(("connections".to_owned(), self.connections.len() as u64));
        status.counters.push(("client_list".to_owned(), self.clients.version().into()));
        #[cfg(feature = "faulty-guest")]
        status.counters.push(("wrong_proposals".to_owned(), self.connections.faulty.wrong()));
        status
    }

    /// Periodically logs the progress of a transfer.
    pub(super) fn log_transfer(&mut self, now: Micros) {
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| now >= transfer.log_at)
        else {
            return;
        };
        transfer.log_at = now.plus(TRANSFER_LOG_EVERY);
        let Some((progress, source)) = self.core.transfer() else { return };
        transfer.log(now, "fetching a snapshot", progress, source);
    }
}

/// Logs what the core noted, and keeps track of the `transfer`.
pub(super) fn log_note(now: Micros, note: &Note, servers: usize, transfer: &mut Option<Transfer>) {
    match note {
        Note::Active { delivered, .. } => tracing::info!(%delivered, "caught up; now active"),
        Note::FellBehind { writer, delivered } => {
            *transfer = Some(Transfer { began: now, log_at: now.plus(TRANSFER_LOG_EVERY) });
            tracing::warn!(
                %writer,
                %delivered,
                "fell behind: unread records were reclaimed; catching up from a snapshot"
            );
        }
        Note::Wants(stable) => {
            tracing::info!(term = %stable.term, batch = %stable.batch.0, "need a snapshot");
        }
        Note::Got(progress, source) => {
            if let Some(transfer) = transfer.take() {
                transfer.log(now, "got a snapshot", *progress, *source);
            }
        }
        Note::Restored { checkpoint, delivered } => {
            tracing::info!(
                batch = %checkpoint.batch.0,
                %delivered,
                "restored from a snapshot; reading the records that follow it"
            );
        }
        Note::Left(term, reason) => {
            log_left(*term, term.sequencer(servers), *reason);
        }
    }
}

impl Transfer {
    fn log(&self, now: Micros, what: &str, progress: Progress, source: Option<ServerId>) {
        let mib = |bytes: u64| format!("{:.1}", bytes as f64 / f64::from(1 << 20));
        tracing::info!(
            parts = %format_args!("{}/{}", progress.parts.0, progress.parts.1),
            mib = %format_args!("{}/{}", mib(progress.bytes.0), mib(progress.bytes.1)),
            from = %source.map_or_else(|| "nobody yet".to_owned(), |s| format!("server {s}")),
            lies = progress.lies,
            seconds = %format_args!("{:.1}", now.since(self.began).0 as f64 / 1e6),
            "{what}",
        );
    }
}

/// Logs why this guest left a term. It is an operator's first question after a pause in service.
fn log_left(term: Term, sequencer: ServerId, reason: Reason) {
    let why = match reason {
        Reason::Order(digest) => format!("request {digest:?} was not delivered in time"),
        Reason::Batch => "a batch was not committed in time".to_owned(),
        Reason::Dead => "it made an invalid proposal".to_owned(),
        Reason::Slow => "it kept requests waiting".to_owned(),
        Reason::HostDown => "its host or its guest is down".to_owned(),
        Reason::Follow => "f + 1 servers have left its term".to_owned(),
    };
    tracing::warn!(%term, "voting to replace sequencer {sequencer}: {why}");
}
