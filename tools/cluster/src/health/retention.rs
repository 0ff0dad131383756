//! The messages that guests keep for listeners: how far they reach back, and whether they will fit.
//!
//! A retention that is too large ends all guests together, but only once the log has grown. So the
//! warnings judge the settings, and not the memory that is in use.

use std::cmp::Reverse;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use guest_replica::sizing::Retention;
use protocol::messages::Status;
use shared_registers::cluster::Limits;
use shared_registers::ids::ServerId;

use crate::health::counters::Counters;
use crate::health::finding::{group_by, inflect};
use crate::health::level::Level;
use crate::health::warnings::Warning;
use crate::health::{StatusReport, answers, usage};
use crate::units::roughly;

/// Stands for the time of a guest's oldest message while it keeps none.
const NO_MESSAGE: u64 = u64::MAX;

/// The time of the oldest message that `f + 1` guests keep. A listener needs that many.
fn oldest_at_ms(reports: &[StatusReport]) -> Option<u64> {
    let active = reports.iter().flatten().filter(|status| status.catching_up.is_none());
    let times = active.filter_map(|status| status.oldest_message_at_ms());
    let times = times.map(|ms| Reverse(if ms == 0 { NO_MESSAGE } else { ms }));
    usage::reached(reports.len() / 2, times).map(|Reverse(ms)| ms)
}

/// The age of that message, or zero if there is none. `None` if too few guests tell.
pub(crate) fn oldest_age(reports: &[StatusReport], now: SystemTime) -> Option<Duration> {
    let at = Duration::from_millis(oldest_at_ms(reports)?);
    Some(now.duration_since(UNIX_EPOCH).ok()?.saturating_sub(at))
}

/// One line on that age. Nobody can listen to the coordination service, so it gets none.
pub(crate) fn describe(reports: &[StatusReport]) -> Option<String> {
    if oldest_at_ms(reports)? == NO_MESSAGE || Level::of(reports).is_some() {
        return None;
    }
    Some(format!("oldest kept message: {} old", roughly(oldest_age(reports, SystemTime::now())?)))
}

/// The retention of a guest's own `cluster.toml`. An unverified guest does not tell it.
fn reported_by(status: &Status, limits: &Limits) -> Option<Retention> {
    let setting = |value: Option<u64>| usize::try_from(value?).ok();
    let mut own = *limits;
    own.retain_messages = setting(status.retain_messages())?;
    own.retain_bytes = setting(status.retain_bytes())?;
    Some(Retention::of(&own))
}

/// Judges the retention with which each guest runs. It also judges that of this folder, whose
/// `limits` the operator may be about to give to the servers.
pub(crate) fn warnings(limits: &Limits, reports: &[StatusReport]) -> Vec<Warning> {
    let of_folder = Retention::of(limits);
    let mut too_small = Vec::new();
    let mut too_large: Vec<_> = of_folder.snapshot_warning().into_iter().collect();
    let mut own_settings = Vec::new();
    for (id, status) in answers(reports) {
        let own = reported_by(status, limits).unwrap_or(of_folder);
        let memory = status.memory_capacity_bytes().unwrap_or(0);
        let misfit = [own, of_folder].into_iter().find(|retention| !retention.fits(memory));
        too_small.extend(misfit.map(|retention| (id, (retention, memory))));
        own_settings.extend((own != of_folder).then_some((id, own)));
    }
    for alike in group_by(own_settings, |(_, retention)| *retention) {
        let place = inflect("on <servers>, ", &servers_of(&alike));
        too_large.extend(alike[0].1.snapshot_warning().map(|warning| place + &warning));
    }
    let too_small = group_by(too_small, |(_, key)| *key).into_iter().filter_map(|alike| {
        let (retention, memory) = alike[0].1;
        let who = inflect("<guest|each of the guests> <ids>", &servers_of(&alike));
        retention.memory_warning(&who, memory)
    });
    let split = |sentence: String| {
        let (what, advice) = sentence.split_once("; ").unwrap_or((&sentence, ""));
        Warning { what: what.to_owned(), advice: advice.to_owned() }
    };
    too_small.chain(too_large).map(split).collect()
}

fn servers_of<T>(alike: &[(ServerId, T)]) -> Vec<ServerId> {
    alike.iter().map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::walls::tests::reporting;

    #[test]
    fn one_guest_makes_the_log_seem_neither_longer_nor_shorter() {
        let now = UNIX_EPOCH + Duration::from_secs(1000);
        let age = |times: [u64; 3]| {
            let reports = times.map(|ms| Ok(reporting(&[("oldest_message_at_ms", ms)])));
            oldest_age(&reports, now).map(|age| age.as_secs())
        };
        for lie in [0, 1, u64::MAX] {
            assert_eq!(age([700_000, lie, 700_000]), Some(300));
            assert_eq!(age([0, lie, 0]), Some(0));
        }
        assert_eq!(age([1_005_000; 3]), Some(0), "this machine's clock may be late");
    }

    #[test]
    fn the_settings_of_each_guest_and_of_the_folder_are_judged() {
        let guest = |retain_bytes: u64, memory: u64| {
            let settings = [("retain_messages", 250_000), ("retain_bytes", retain_bytes)];
            Ok(reporting(&[settings[0], settings[1], ("memory_capacity_bytes", memory)]))
        };
        let said = |limits: &Limits, reports: &[StatusReport]| -> Vec<String> {
            warnings(limits, reports).into_iter().map(|warning| warning.what).collect()
        };
        let (usual, fitting) = (Limits::default(), || guest(256 << 20, 1 << 30));
        assert_eq!(said(&usual, &[fitting(), fitting(), Ok(reporting(&[]))]), [""; 0]);

        let one = said(&usual, &[fitting(), guest(2 << 30, 1 << 30), guest(u64::MAX, 0)]);
        let [memory, parts] = &one[..] else { panic!("{one:?}") };
        assert!(memory.contains("but guest 1 gets 1024MiB"), "{memory}");
        assert!(parts.starts_with("on server 2, the retention can take"), "{parts}");

        let raised = Limits { retain_bytes: 2 << 30, ..Limits::default() };
        let all = said(&raised, &[fitting(), fitting(), fitting()]);
        assert!(all.len() == 1 && all[0].contains("each of the guests 0, 1, 2 gets"), "{all:?}");
    }
}
