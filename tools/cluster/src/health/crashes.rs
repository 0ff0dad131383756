//! Names the calls of the application in which guests keep ending (U10), and the way back. Status
//! reports and write files go in, and [`Warning`]s come out.
//!
//! Each note is the word of one guest. So only `f + 1` equal ones can have a client stopped or a
//! backup restored, and any sign of a later answer rules the restore out.

use std::time::Duration;

use guest_replica::{Crash, CrashNote, Trigger};
use protocol::messages::Status;
use shared_registers::cluster::Paths;
use shared_registers::ids::{ClientId, OrderNumber, ServerId};

use crate::health::StatusReport;
use crate::health::counters::Counters;
use crate::health::finding::{Finding, group_by, inflect};
use crate::health::warnings::Warning;

/// How long a guest that has survived its predecessors' crash gets a warning.
const CRASH_SHOWN_FOR: Duration = Duration::from_secs(60 * 60);

/// The request in which the guests before this one ended, even if this one has got past it.
fn reported_request(status: &Status) -> Option<Crash> {
    let order = OrderNumber(status.crashed_in_order().filter(|order| *order > 0)?);
    Some(Crash { order, client: ClientId(status.crashed_by_client()?.try_into().ok()?) })
}

/// The call in which the guests before this one kept ending, unless this one has got past it.
pub(crate) fn reported(status: &Status) -> Option<CrashNote> {
    let note = status.crash_note().and_then(CrashNote::decode)?;
    (!note.is_ordered() || note.order > status.delivered).then_some(note)
}

/// The same from the write files in this folder, by server id. A guest that crashes cannot answer.
pub(crate) fn noted(paths: &Paths, n: usize) -> Vec<Option<CrashNote>> {
    ServerId::all(n).map(|id| CrashNote::noted_in(&paths.write_file(id))).collect()
}

/// One warning for each call that guests do not get past. Both lists are by server id.
pub(crate) fn warnings(
    notes: &[Option<CrashNote>],
    reports: &[StatusReport],
    names_program: bool,
) -> Vec<Warning> {
    let by_server = ServerId::all(notes.len()).zip(notes);
    let by_server = by_server.filter_map(|(id, note)| Some((id, (*note)?)));
    let warning = |alike: Vec<(ServerId, CrashNote)>| {
        let (ids, note) = (Vec::from_iter(alike.iter().map(|(id, _)| *id)), alike[0].1);
        let was_passed = alike.iter().any(|(_, note)| note.was_passed)
            || reports.iter().flatten().any(|status| status.delivered >= note.order);
        let is_majority = ids.len() > notes.len() / 2;
        let remedy = if names_program && is_majority {
            remedy_with_named_program(note, was_passed)
        } else {
            remedy(note, is_majority, was_passed && !names_program)
        };
        Warning {
            what: format!("the guests of {} keep ending in {note}", inflect("<servers>", &ids)),
            advice: format!("{remedy} {}", note.see_manual()),
        }
    };
    group_by(by_server, |(_, note)| note.to_string()).into_iter().map(warning).collect()
}

fn remedy(note: CrashNote, is_majority: bool, was_passed: bool) -> String {
    let CrashNote { order, client, .. } = note;
    match note.trigger() {
        Trigger::Request | Trigger::Step if was_passed => format!(
            "a guest has executed request {order}, so a restore could drop answered requests; give \
             the guests more memory, or install the earlier or a corrected program;"
        ),
        _ if !is_majority => "its log shows how; if most servers log the same,".to_owned(),
        Trigger::Request | Trigger::Step => format!(
            "mend the cause, or take a backup and restore it with `--before {order}`, which keeps \
             all earlier requests;"
        ),
        Trigger::Client => format!(
            "no data is lost, and you need no restore; stop client {client}, or install a \
             corrected program;"
        ),
        Trigger::Loading | Trigger::State => {
            "no data is lost; take a backup, and then give the guests more memory, or install the \
             earlier or a corrected program;"
                .to_owned()
        }
    }
}

/// A named program changes only with a generation (J4). Guests that keep crashing cannot seal one,
/// so the corrected program comes with a restore (J7).
fn remedy_with_named_program(note: CrashNote, was_passed: bool) -> String {
    let CrashNote { order, client, .. } = note;
    let replay = "correct the program, take a backup, and restore it with `--guest FIXED --replay`";
    let change = "and then change the program with `difato cluster change --guest FIXED`";
    match note.trigger() {
        Trigger::Request | Trigger::Step if was_passed => format!(
            "a guest has executed request {order}, so it may have been answered; give the guests \
             more memory, or {replay};"
        ),
        Trigger::Request | Trigger::Step => format!(
            "{replay}; or restore it with `--before {order}`, which keeps all earlier requests and \
             alters no answer, {change};"
        ),
        Trigger::Client => {
            format!("no data is lost, and you need no restore; stop client {client}, {change};")
        }
        Trigger::Loading | Trigger::State => {
            format!("no data is lost; give the guests more memory, or {replay};")
        }
    }
}

/// A finding about a request that the present guest has got past.
pub(crate) fn survived(id: ServerId, status: &Status) -> Option<Finding> {
    let crash = reported_request(status).filter(|crash| crash.order <= status.delivered)?;
    let found = Finding::new(id, format!("earlier guests of <servers> ended in {crash}")).advice(
        "the present <guest has|guests have> got past that request; the log shows the crashes",
    );
    (Duration::from_millis(status.uptime_ms()?) < CRASH_SHOWN_FOR).then_some(found)
}

#[cfg(test)]
mod tests {
    use client::admin::StatusError;

    use super::*;
    use crate::health::walls::tests::reporting;

    const ADVANCE: u64 = 1 << 57;
    const QUERY: u64 = 5 << 57;
    const PASSED: u64 = 1 << 62;

    /// The advice for these notes, if the third server has delivered so much.
    fn advice(words: [u64; 3], delivered: u64) -> Vec<String> {
        advice_for(false, words, delivered)
    }

    fn advice_for(names_program: bool, words: [u64; 3], delivered: u64) -> Vec<String> {
        let third = Status { delivered: OrderNumber(delivered), ..Status::default() };
        let reports = [Err(StatusError::TimedOut), Err(StatusError::TimedOut), Ok(third)];
        let warnings = warnings(&words.map(CrashNote::decode), &reports, names_program);
        warnings.into_iter().map(|it| it.advice).collect()
    }

    #[test]
    fn a_named_program_is_corrected_by_a_restore_or_a_change_and_never_installed() {
        const SNAPSHOT: u64 = 10 << 57;
        for (call, has_before, remedy) in [
            (0, true, "`--guest FIXED --replay`"),
            (ADVANCE, true, "`--guest FIXED --replay`"),
            (PASSED, false, "`--guest FIXED --replay`"),
            (SNAPSHOT, false, "`--guest FIXED --replay`"),
            (QUERY, false, "`difato cluster change --guest FIXED`"),
        ] {
            let note = call | (7 << 12);
            let most = &advice_for(true, [note, note, 0], 0)[0];
            assert!(most.contains(remedy) && !most.contains("install"), "{most}");
            assert_eq!(most.contains("`--before 7`"), has_before, "{most}");
            let one = &advice_for(true, [note, 0, 0], 0)[0];
            assert!(!one.contains("--") && !one.contains("install"), "{one}");
        }
    }

    #[test]
    fn one_guest_can_have_no_backup_restored_and_no_client_stopped() {
        for call in [0, ADVANCE] {
            let at = |order: u64| call | (order << 12);
            let [most, liar] = &advice([at(7), at(2), at(7)], 0)[..] else { panic!() };
            assert!(!liar.contains("--before") && most.contains("`--before 7`"));
        }
        let of = |order: u64, client: u64| QUERY | (order << 12) | client;
        let [most, liar] = &advice([of(7, 3), of(7, 1), of(9, 3)], 20)[..] else { panic!() };
        assert!(!liar.contains("stop client") && most.contains("stop client 3"));
    }

    #[test]
    fn no_restore_is_advised_if_any_server_has_executed_the_request() {
        let note = ADVANCE | (7 << 12);
        assert!(advice([note, note, 0], 6)[0].contains("--before"));
        for said in [advice([note, note, 0], 7), advice([note, note | PASSED, 0], 6)] {
            assert!(said[0].contains("could drop answered") && !said[0].contains("--before"));
        }
    }

    #[test]
    fn a_guest_names_a_request_until_it_has_got_past_it() {
        let status = reporting(&[("crash_note", (9 << 12) | 2)]);
        assert_eq!(reported(&status).unwrap().to_string(), "request 9 of client 2");
        assert_eq!(reported(&Status { delivered: OrderNumber(9), ..status }), None);
        assert_eq!(reported(&reporting(&[("crash_note", u64::MAX)])), None);
    }
}
