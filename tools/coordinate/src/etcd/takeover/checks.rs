//! The checks across machines. What the members say goes in, and a refusal comes out.

use std::collections::BTreeSet;

use anyhow::Result;
use cluster_tools::error::bad_input;
use coordination_etcd::EtcdVersion;

use super::types::{Status, unrecognised};

/// More members than any etcd should have. Each takes a connection and some threads.
const MAX_MACHINES: usize = 15;

/// The names in the values of `--machines`.
pub(super) fn machines(values: &[String]) -> Result<Vec<String>> {
    let words = values.iter().flat_map(|it| it.split(|c: char| c == ',' || c.is_whitespace()));
    let mut names = Vec::new();
    for name in words.filter(|word| !word.is_empty()).map(str::to_owned) {
        if name.contains(['/', '=']) || name.matches(':').count() == 1 || name.contains("]:") {
            return Err(bad_input(format!(
                "--machines: {name:?} is a URL or has a port; name each machine as you do for ssh"
            )));
        }
        if names.contains(&name) {
            return Err(bad_input(format!("--machines names {name} twice")));
        }
        names.push(name);
    }
    if !(1..=MAX_MACHINES).contains(&names.len()) {
        return Err(bad_input(format!("--machines takes 1 to {MAX_MACHINES} machines")));
    }
    Ok(names)
}

/// Fails unless the machines run exactly the members of one healthy etcd. A member that is left
/// out would go on serving old data.
pub(super) fn members(machines: &[String], all: &[Status]) -> Result<()> {
    let named = || machines.iter().zip(all);
    for (machine, status) in named() {
        if let Some((other, _)) = named().find(|(_, it)| it.cluster_id != status.cluster_id) {
            return Err(bad_input(format!(
                "{machine} and {other} belong to different etcd clusters; correct --machines"
            )));
        }
        let is_twin = |(other, it): &(&String, &Status)| {
            *other != machine && it.member_id == status.member_id
        };
        if let Some((other, _)) = named().find(is_twin) {
            return Err(unrecognised(format!("{machine} and {other} show the same member")));
        }
        if let Some(learner) = status.peers.iter().find(|peer| peer.is_learner) {
            return Err(bad_input(format!(
                "etcd's member {:x} is a learner; promote or remove it first",
                learner.id
            )));
        }
        let is_given = |id| all.iter().any(|it| it.member_id == id);
        if let Some(peer) = status.peers.iter().find(|peer| !is_given(peer.id)) {
            return Err(bad_input(format!(
                "etcd also has the member {:?} at {}; add its machine to --machines, or if it is \
                 gone for good, run `etcdctl member remove {:x}`",
                peer.name,
                peer.peer_urls.join(",").escape_debug(),
                peer.id
            )));
        }
        if status.leader == 0 || status.peers.len() != all.len() {
            return Err(bad_input(format!(
                "etcd on {machine} has no leader, or does not list all the others; repair it first"
            )));
        }
        if BTreeSet::from_iter(status.peers.iter().map(|peer| &peer.name)).len() != all.len() {
            return Err(unrecognised(
                "two members have the same name, so `difato etcd hand-back` could not restore \
                 them; give each its own name",
            ));
        }
        if let Some(alarm) = status.alarms.first() {
            return Err(bad_input(format!(
                "etcd has the alarm {}; remove its cause, and run `etcdctl alarm disarm`",
                alarm.escape_debug()
            )));
        }
    }
    Ok(())
}

/// The newest version among the members. Programs that check the version could refuse a lower one
/// at their next start.
pub(super) fn newest_version(machines: &[String], all: &[Status]) -> Result<Option<String>> {
    let mut newest = None;
    for (machine, Status { version, .. }) in machines.iter().zip(all) {
        // A release is later than its candidates, such as 3.7.0-rc.0.
        let release = version.split(['-', '+']).next().unwrap_or_default().parse::<EtcdVersion>();
        let unknown =
            |why| unrecognised(format!("etcd on {machine} has version {version:?}: {why}"));
        newest = newest.max(Some(release.map_err(unknown)?));
    }
    Ok(newest.map(|version| version.to_string()))
}

#[cfg(test)]
mod tests {
    use super::super::types::Peer;
    use super::*;

    #[test]
    fn machines_are_read_as_people_type_them() {
        let read = |text: &str| machines(&[text.to_owned()]);
        assert_eq!(read(" a, me@b\r\nfd00::1,").unwrap(), ["a", "me@b", "fd00::1"]);
        for bad in ["", ",", "a,a", "a:2379", "https://a", "[fd00::1]:2379"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_newest_version_counts() {
        let newest = |versions: [&str; 2]| {
            let status = |version: &str| Status { version: version.into(), ..Status::default() };
            let machines = ["a", "b"].map(String::from);
            newest_version(&machines, &versions.map(status)).map_err(|why| why.to_string())
        };
        assert_eq!(newest(["3.7.10", "3.7.9"]), Ok(Some("3.7.10".into())));
        assert_eq!(newest(["3.6.14", "3.7.0-rc.0"]), Ok(Some("3.7.0".into())));
        assert_eq!(newest(["3.4.23", "3.5.24"]), Ok(Some("3.5.24".into())));
        assert!(newest(["3.5.24", "new"]).unwrap_err().contains("on b has version"));
    }

    #[test]
    fn the_machines_must_be_all_members_of_one_healthy_etcd() {
        let peer = |id| Peer { id, name: format!("m{id}"), peer_urls: vec![], is_learner: false };
        let peers = Vec::from_iter((1..=3).map(peer));
        let healthy = Status { leader: 1, peers, ..Status::default() };
        let check = |change: fn(&mut Vec<Status>)| {
            let mut all = (1..=3).map(|id| Status { member_id: id, ..healthy.clone() }).collect();
            change(&mut all);
            members(&["a", "b", "c"].map(String::from), &all).map_err(|why| why.to_string())
        };
        check(|_| {}).unwrap();
        let refuses = |change, cause| assert!(check(change).unwrap_err().contains(cause));
        refuses(|all| all.truncate(2), "also has the member \"m3\"");
        refuses(|all| all[2].cluster_id = 9, "a and c belong to different");
        refuses(|all| all[1].member_id = 1, "the same member");
        refuses(|all| all[0].peers[2].is_learner = true, "learner");
        refuses(|all| all[0].peers[2].name = "m1".into(), "the same name");
        refuses(|all| all[1].leader = 0, "on b has no leader");
        refuses(|all| all[1].peers.truncate(2), "does not list");
        refuses(|all| all[2].alarms.push("NOSPACE".into()), "NOSPACE");
    }
}
