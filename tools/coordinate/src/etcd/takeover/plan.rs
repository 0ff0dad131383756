//! The text of the two plans. What the checks have found goes in, and lines come out.

use std::time::Duration;

use anyhow::Result;
use indicatif::HumanBytes;

use super::data::Rehearsal;
use super::member::election_timeout;
use super::record::Record;
use super::types::Starter;
use crate::print::counted;

/// The allowance for stopping one side and starting the other, without etcd's election. No
/// rehearsal can measure that.
const TO_FRONT_ENDS: Duration = Duration::from_secs(2);
const TO_UNITS: Duration = Duration::from_millis(1500);
const TO_PODS: Duration = Duration::from_millis(3500);
/// Above this pause, a primary of Patroni may step down.
const PATRONI_SECONDS: u64 = 5;

/// `outdated` is the number of keys that the last way back has left in the space.
pub(super) fn take_over(record: &Record, data: &Rehearsal, outdated: u64) -> Result<Vec<String>> {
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
    Ok(lines)
}

pub(super) fn hand_back(record: &Record, data: &Rehearsal) -> Vec<String> {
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
    lines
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
