//! A host's debug log: the records that it admits and copies, the frames that it refuses, and its
//! syncs. The agent compares the registers with what it has logged last, once in each iteration.
//! So the log changes nothing in the host, and costs nothing while it is off.

use shared_registers::details::describe;
use shared_registers::ids::{Seq, ServerId};
use shared_registers::layout::read;
use shared_registers::record::Record;

use crate::admission::Refusal;
use crate::limits::{LOGGED_RECORDS, LOGGED_REFUSALS};
use crate::net::MappedHost;

/// The lines about refused frames that wait for the agent.
#[derive(Default)]
pub(crate) struct Refused {
    lines: Vec<String>,
    /// The lines beyond [`LOGGED_REFUSALS`].
    left_out: u64,
}

impl Refused {
    pub(crate) fn note(&mut self, why: &Refusal, body: &[u8], n: usize) {
        let why = match why {
            Refusal::Stale => "admitted before".to_owned(),
            Refusal::Unacknowledged => "written before the guest knew of a refusal".to_owned(),
            Refusal::Fenced => "a CHANGE is due".to_owned(),
            Refusal::Drop { reason, .. } => format!("{reason:?}"),
        };
        describe(body, n, |what| {
            if self.lines.len() < LOGGED_REFUSALS {
                self.lines.push(format!("refused a frame ({why}): {what}"));
            } else {
                self.left_out += 1;
            }
        });
    }
}

/// What the debug log has said so far.
pub(crate) struct Details<'a> {
    log: &'a mut dyn FnMut(&str),
    /// By writer: the last record that was logged or left out.
    logged: Vec<u64>,
    /// The syncs that the main thread and the background thread had completed.
    syncs: [u64; 2],
}

impl<'a> Details<'a> {
    pub(crate) fn start(host: &mut MappedHost, log: &'a mut dyn FnMut(&str)) -> Details<'a> {
        host.refused = Some(Refused::default());
        let writers = ServerId::all(host.registers().geometry().n);
        let logged = writers.map(|writer| host.registers().appended(writer).0).collect();
        Details { log, logged, syncs: completed_syncs(host) }
    }

    /// Logs what has happened since the last call.
    pub(crate) fn catch_up(&mut self, host: &mut MappedHost) {
        for writer in ServerId::all(self.logged.len()) {
            self.log_records(host, writer);
        }
        let refused = host.refused.replace(Refused::default()).unwrap_or_default();
        refused.lines.iter().for_each(|line| (self.log)(line));
        if refused.left_out > 0 {
            (self.log)(&format!("{} more lines about refusals were dropped", refused.left_out));
        }
        self.log_syncs(host);
    }

    fn log_records(&mut self, host: &MappedHost, writer: ServerId) {
        let (registers, n) = (host.registers(), self.logged.len());
        let last = registers.appended(writer).0;
        let logged = std::mem::replace(&mut self.logged[writer.index()], last);
        // A host that catches up copies many records at once, and may have reclaimed some already.
        let skipped =
            logged.max(last.saturating_sub(LOGGED_RECORDS)).max(registers.first(writer).0);
        if skipped > logged {
            (self.log)(&format!("{} records of server {writer} were not logged", skipped - logged));
        }
        let verb = if writer == registers.geometry().server { "admitted" } else { "copied" };
        for seq in skipped + 1..=last {
            let mut bytes = Vec::new();
            registers.record(writer, Seq(seq), &mut bytes);
            if let Ok(record) = Record::decode(&bytes, n) {
                describe(record.body, n, |what| {
                    (self.log)(&format!("{verb} record {seq} of server {writer}: {what}"));
                });
            }
        }
    }

    fn log_syncs(&mut self, host: &MappedHost) {
        let before = std::mem::replace(&mut self.syncs, completed_syncs(host));
        for (thread, when) in ["before going on", "in the background"].iter().enumerate() {
            let count = self.syncs[thread].wrapping_sub(before[thread]);
            if count > 0 {
                (self.log)(&format!("synced the registers {when}; syncs={count}"));
            }
        }
    }
}

/// Each word of [`read::SYNCING`] rises by one when a sync begins, and again when it ends.
fn completed_syncs(host: &MappedHost) -> [u64; 2] {
    read::SYNCING.map(|word| host.registers().header(word) / 2)
}

#[cfg(test)]
mod tests {
    use shared_registers::layout::DropReason;

    use super::*;

    #[test]
    fn a_guest_that_writes_garbage_fills_no_memory() {
        let mut refused = Refused::default();
        for _ in 0..LOGGED_REFUSALS + 7 {
            refused.note(&DropReason::Malformed.into(), b"secret", 3);
        }
        assert_eq!((refused.lines.len(), refused.left_out), (LOGGED_REFUSALS, 7));
        assert_eq!(refused.lines[0], "refused a frame (Malformed): malformed body");
    }
}
