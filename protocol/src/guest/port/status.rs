//! Adds the host's counters and hints to a guest's [`Status`].

use shared_registers::host_side::Counter;
use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::layout::{DropReason, Geometry, LinkState};
use shared_registers::words::{Words, WordsMut};

use crate::guest::Guest;
use crate::guest::registers::{GuestRegisters, HostHint};
use crate::messages::Status;

/// Returns the status of a guest and its host. The driver adds its own information.
pub fn status<R: Words, W: WordsMut>(
    now: Micros,
    guest: &Guest<'_>,
    registers: &GuestRegisters<R, W>,
) -> Status {
    let Geometry { n, server: me, limits, .. } = *registers.geometry();
    let mut status = guest.status(now);
    let bytes = limits.ring_bytes;
    let used = |writer| (bytes.saturating_sub(registers.room(writer)), bytes);
    status.rings = ServerId::all(n).map(used).collect();
    let has_reclaimed = ServerId::all(n).any(|writer| registers.first(writer) > Seq(0));
    status.counters.push(("host_has_reclaimed".to_owned(), has_reclaimed.into()));
    status.counters.push(("host_differs_from".to_owned(), registers.differing().into()));
    status.counters.push(("host_unconfirmed".to_owned(), registers.is_unconfirmed().into()));
    status.counters.push(("host_marks_votes".to_owned(), registers.marks_votes().into()));
    let lost_at = registers.lost_at().unwrap_or_default();
    status.counters.push(("host_lost_at_ms".to_owned(), lost_at.0 / 1_000));
    let (mended, mended_at) = registers.mended();
    status.counters.push(("host_files_mended".to_owned(), mended));
    status.counters.push(("host_mended_at_ms".to_owned(), mended_at.0 / 1_000));
    let (full, recovering) = (registers.stream_full(), registers.recovering());
    list_host(&registers.counters(), full, recovering, &mut status.counters);
    list_connected(me, registers.hints(), &mut status.counters);
    status
}

/// Names of the host's counters, in the order of [`Counter`].
const HOST_COUNTERS: [(Counter, &str); 19] = [
    (Counter::Proposes, "host_records_propose"),
    (Counter::Accepts, "host_records_accept"),
    (Counter::Changes, "host_records_change"),
    (Counter::AdmittedBytes, "host_admitted_bytes"),
    (Counter::OrderMacFailed, "host_orders_mac_failed"),
    (Counter::DroppedUnacknowledged, "host_dropped_unacknowledged"),
    (Counter::DroppedStale, "host_dropped_stale"),
    (Counter::BadHead, "host_bad_heads"),
    (Counter::RecordFramesSent, "host_record_frames_sent"),
    (Counter::RecordFramesReceived, "host_record_frames_received"),
    (Counter::RecordsDuplicate, "host_records_duplicate"),
    (Counter::RecordsOutOfOrder, "host_records_out_of_order"),
    (Counter::LinkBytesSent, "host_link_bytes_sent"),
    (Counter::LinkBytesReceived, "host_link_bytes_received"),
    (Counter::LinkRefused, "host_links_refused"),
    (Counter::LinkUps, "host_link_ups"),
    (Counter::Checkpoints, "host_checkpoints"),
    (Counter::Jumps, "host_jumps"),
    (Counter::EarlierIncarnation, "host_earlier_incarnation"),
];

// Fails to compile if a host counter has no name here.
const _: () = assert!(HOST_COUNTERS.len() == Counter::Dropped as usize);

/// The name under which drops for one reason are reported.
fn dropped_name(reason: DropReason) -> &'static str {
    match reason {
        DropReason::Framing => "host_dropped_framing",
        DropReason::Malformed => "host_dropped_malformed",
        DropReason::Number => "host_dropped_number",
        DropReason::TooLarge => "host_dropped_too_large",
        DropReason::UnknownClient => "host_dropped_unknown_client",
        DropReason::OrderMac => "host_dropped_order_mac",
        DropReason::Change => "host_dropped_change",
    }
}

/// Appends name and value of each of the host's counters.
fn list_host(
    values: &[u64],
    stream_full: bool,
    recovering: Option<u64>,
    out: &mut Vec<(String, u64)>,
) {
    let mut push = |name: &str, index: usize| {
        out.push((name.to_owned(), values.get(index).copied().unwrap_or_default()));
    };
    for (counter, name) in HOST_COUNTERS {
        push(name, counter as usize);
    }
    for reason in DropReason::ALL {
        push(dropped_name(reason), Counter::dropped(reason));
    }
    out.push(("host_stream_full".to_owned(), u64::from(stream_full)));
    // One bit per host that it waits for while it recovers (R6).
    out.push(("host_recovers".to_owned(), u64::from(recovering.is_some())));
    out.push(("host_waits_for".to_owned(), recovering.unwrap_or(0)));
}

/// Appends a bit mask of the connected hosts. It excludes hosts whose guest has left the doorbell
/// (R8).
fn list_connected(
    me: ServerId,
    hints: impl Iterator<Item = HostHint>,
    out: &mut Vec<(String, u64)>,
) {
    let up =
        hints.enumerate().filter(|(id, hint)| *id != me.index() && hint.state == LinkState::Up);
    out.push(("host_connected_to".to_owned(), up.fold(0, |bits, (id, _)| bits | 1 << id)));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn those_that_are_connected_are_told_by_a_bit_each() {
        let states =
            [LinkState::Up, LinkState::Up, LinkState::Lost, LinkState::Never, LinkState::Up];
        let hints = states.map(|state| HostHint { state, silence: Micros(0) });
        let mut all = Vec::new();
        list_connected(ServerId(1), hints.into_iter(), &mut all);
        assert_eq!(all, [("host_connected_to".to_owned(), 0b10001)]);
    }

    #[test]
    fn each_of_the_hosts_counters_has_a_name_of_its_own_and_its_own_word() {
        let values: Vec<u64> = (100..132).collect();
        let mut all = Vec::new();
        list_host(&values, true, Some(5), &mut all);
        let names: BTreeSet<_> = all.iter().map(|(name, _)| name).collect();
        assert_eq!(names.len(), all.len());
        let words: BTreeSet<_> = all[..all.len() - 3].iter().map(|(_, value)| value).collect();
        assert_eq!(words.len(), all.len() - 3);
        assert!(words.iter().all(|value| **value >= 100));
        let last = [("host_stream_full", 1), ("host_recovers", 1), ("host_waits_for", 5)];
        assert_eq!(all[all.len() - 3..], last.map(|(name, value)| (name.to_owned(), value)));
    }
}
