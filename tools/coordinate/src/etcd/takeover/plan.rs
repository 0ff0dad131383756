//! The text of the plans. What the checks have found goes in, and lines come out.

use std::time::Duration;

use anyhow::Result;
use indicatif::HumanBytes;

use super::agent::MAX_SILENCE;
use super::data::Rehearsal;
use super::member::{election_timeout, unguarded_urls};
use super::record::Record;
use super::types::{Found, Starter};
use crate::etcd::limits::{DEADLINE_FACTOR, LEAST_PAUSE_DEADLINE};
use crate::print::counted;

/// The allowance for stopping one side and starting the other, without etcd's election. No
/// rehearsal can measure that.
const TO_FRONT_ENDS: Duration = Duration::from_secs(2);
const TO_UNITS: Duration = Duration::from_millis(1500);
const TO_PODS: Duration = Duration::from_millis(3500);
/// Above this pause, a primary of Patroni may step down.
const PATRONI_SECONDS: u64 = 5;

pub(super) struct Plan {
    pub(super) lines: Vec<String>,
    /// How long the pause may last (O14).
    pub(super) deadline: Duration,
}

impl Plan {
    /// Adds the deadline for a pause with this estimate. `asked` is that of the flag.
    fn new(mut lines: Vec<String>, estimate: Duration, asked: Option<Duration>) -> Plan {
        let whole_seconds = |time: Duration| Duration::from_secs_f64(time.as_secs_f64().ceil());
        let least = LEAST_PAUSE_DEADLINE.max(DEADLINE_FACTOR * whole_seconds(estimate));
        let deadline = least.max(whole_seconds(asked.unwrap_or_default()));
        lines.push(format!(
            "The pause has a deadline of {} s, which --pause-deadline can lengthen. At that time, \
             or when a machine has been silent for {} s, the move is undone unless it is \
             committed.",
            deadline.as_secs(),
            MAX_SILENCE.as_secs()
        ));
        Plan { lines, deadline }
    }
}

/// `outdated` is the number of keys that the last way back has left in the space.
pub(super) fn take_over(
    record: &Record,
    data: &Rehearsal,
    outdated: u64,
    deadline: Option<Duration>,
) -> Result<Plan> {
    let pause = data.pause + TO_FRONT_ENDS;
    let space = &record.space;
    let mut lines = vec!["Front ends replace these members of etcd:".to_owned()];
    lines.extend(members(record));
    lines.push(format!("The space {space} gets {}.", contents(data)));
    if outdated > 0 {
        let keys = counted(outdated, "key");
        lines.push(format!("Its copy from the last hand-back, with {keys}, is deleted first."));
    }
    lines.push("Each machine gets a client id, and only these ids may use the space.".into());
    lines.push("etcd is stopped and disabled, and its data is kept.".into());
    lines.extend(about_open_ports(record));
    let mut notes = data.notes.clone();
    for (machine, found) in &record.members {
        let all_have = |it| record.members.iter().all(|(_, other)| other.warnings.contains(it));
        notes.extend(found.warnings.iter().map(|warning| match all_have(warning) {
            true => warning.clone(),
            false => format!("{machine}: {warning}"),
        }));
        if let Starter::StaticPod(pod) = &found.starter {
            notes.extend(pod.check_pause(pause)?);
        }
    }
    if !record.members.iter().all(|(_, found)| has_extensive_metrics(found)) {
        notes.push(
            "etcd's alert etcdGRPCRequestsSlow can now fire. A front end always exports its \
             series, and etcd does so only with --metrics=extensive."
                .into(),
        );
    }
    for note in notes.iter().map(|note| format!("note: {note}")) {
        if !lines.contains(&note) {
            lines.push(note);
        }
    }
    lines.extend(about_pause(pause, &data.lease_ttls, data.has_patroni));
    lines.push(format!(
        "If the take-over must be undone after etcd's stop, etcd's election adds about {} s.",
        election(record).as_secs_f64().ceil()
    ));
    Ok(Plan::new(lines, pause, deadline))
}

/// The line for an etcd that serves other machines without users or client certificates (A14).
pub(super) fn about_open_ports(record: &Record) -> Option<String> {
    let open = record.members.iter().filter_map(|(machine, found)| {
        let urls = unguarded_urls(found);
        (!urls.is_empty()).then(|| format!("{machine} ({})", urls.join(",")))
    });
    let open: Vec<String> = open.collect();
    (!record.has_auth && !open.is_empty()).then(|| {
        format!(
            "warning: etcd asks for no user and no certificate on {}, so these front ends get \
             --allow-anyone; whoever can connect may use all keys until `etcdctl auth enable`",
            open.join(", ")
        )
    })
}

fn has_extensive_metrics(found: &Found) -> bool {
    found.settings.iter().any(|(name, value)| name == "metrics" && value.trim() == "extensive")
}

/// `seen` says who serves now.
pub(super) fn from_files(
    record: &Record,
    data: &Rehearsal,
    seen: &str,
    deadline: Option<Duration>,
) -> Plan {
    let space = &record.space;
    let mut lines = vec![
        format!("etcd has failed after the hand-back: {seen}."),
        "Front ends with the settings of the earlier take-over replace these members:".to_owned(),
    ];
    lines.extend(members(record));
    lines.extend([
        "All members are stopped and disabled, and their data is kept.".to_owned(),
        format!(
            "If their files have no other keys, leases or users, the space {space} is reopened."
        ),
        "Otherwise its contents are replaced with those of the files.".to_owned(),
        "The clients that could use the space before the hand-back can do so again.".to_owned(),
    ]);
    lines.extend(about_open_ports(record));
    lines.extend(data.notes.iter().map(|note| format!("note: {note}")));
    Plan::new(lines, data.pause + TO_FRONT_ENDS, deadline)
}

pub(super) fn hand_back(record: &Record, data: &Rehearsal, deadline: Option<Duration>) -> Plan {
    let has_pod = record.members.iter().any(|(_, it)| matches!(it.starter, Starter::StaticPod(_)));
    let pause = data.pause + election(record) + if has_pod { TO_PODS } else { TO_UNITS };
    let mut lines = vec!["These members of etcd replace their front ends:".to_owned()];
    lines.extend(members(record));
    lines.push(format!("Each gets {} in a fresh folder, and keeps its old one.", contents(data)));
    lines.push(format!("The space {} keeps a copy, which only client 0 may read.", record.space));
    for (machine, found) in &record.members {
        if matches!(&found.starter, Starter::StaticPod(pod) if !pod.has_mirror) {
            lines.push(format!("warning: first check that {machine} still has etcd's image"));
        }
    }
    lines.extend(data.notes.iter().map(|note| format!("note: {note}")));
    lines.extend(about_pause(pause, &data.lease_ttls, data.has_patroni));
    Plan::new(lines, pause, deadline)
}

/// Each member waits for a random time between one and two of its time-outs.
fn election(record: &Record) -> Duration {
    let timeouts = record.members.iter().map(|(_, found)| election_timeout(found));
    timeouts.max().unwrap_or_default() * 3 / 2
}

fn members(record: &Record) -> impl Iterator<Item = String> {
    record.members.iter().map(|(machine, found)| {
        let starter = match &found.starter {
            Starter::Unit(name) => format!("unit {name}"),
            Starter::StaticPod(_) => "static pod".to_owned(),
        };
        format!("  {machine}: {} ({starter}) at {}", found.name, found.client_urls.join(","))
    })
}

fn contents(data: &Rehearsal) -> String {
    let leases = counted(data.lease_ttls.len() as u64, "lease");
    let users = counted(data.users, "user");
    format!("{} ({}), {leases} and {users}", counted(data.keys, "key"), HumanBytes(data.bytes))
}

fn about_pause(pause: Duration, lease_ttls: &[u64], has_patroni: bool) -> Vec<String> {
    let seconds = pause.as_secs_f64().ceil() as u64;
    let mut lines =
        vec![format!("Writes are expected to pause for about {seconds} s, or longer under load.")];
    // etcd's clients renew a lease when a third of its time has passed.
    let short = lease_ttls.iter().filter(|ttl| **ttl - **ttl / 3 <= seconds);
    if let Some(shortest) = short.clone().min() {
        lines.push(format!(
            "warning: the pause may outlast {}, the shortest of {shortest} s; the keys stay, but \
             their holders may give up",
            counted(short.count() as u64, "lease")
        ));
    }
    if seconds > PATRONI_SECONDS {
        let start = match has_patroni {
            true => "warning: Patroni has keys here and may fail over, so",
            false => "note: if Patroni uses these members,",
        };
        lines.push(format!(
            "{start} run `patronictl pause --wait` first, and `patronictl resume` afterwards"
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o14_the_deadline_is_30_s_or_three_estimates_and_a_flag_only_lengthens_it() {
        for (estimate_ms, asked, expected) in
            [(2000, None, 30), (10_001, None, 33), (2000, Some(45), 45), (20_000, Some(45), 60)]
        {
            let estimate = Duration::from_millis(estimate_ms);
            let plan = Plan::new(Vec::new(), estimate, asked.map(Duration::from_secs));
            assert_eq!(plan.deadline, Duration::from_secs(expected));
            assert!(plan.lines[0].contains(&format!("a deadline of {expected} s")));
        }
    }

    #[test]
    fn the_plan_warns_of_short_leases_and_above_5_s_of_patroni() {
        let text = |ms, ttls: &[u64]| about_pause(Duration::from_millis(ms), ttls, true).concat();
        assert_eq!(
            text(5000, &[30]),
            "Writes are expected to pause for about 5 s, or longer under load."
        );
        assert!(text(5001, &[]).contains("patronictl pause"));
        assert!(text(4000, &[6, 2, 30, u64::MAX]).contains("2 leases, the shortest of 2 s"));
    }
}
