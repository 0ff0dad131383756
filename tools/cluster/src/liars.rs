//! Finds the servers whose guests have lied. Status reports go in, and what each guest did comes
//! out. A faulty guest can hide what its own host has refused, but it cannot accuse another.

use std::time::Duration;

use client::Ignored;
use guest_replica::INVALID_PROPOSAL;
use shared_registers::ids::ServerId;

use crate::snapshot::Snapshot;
use crate::units::roughly;
use crate::usage::reached;

/// What a host refuses, and no correct guest writes. `alerts.yml` has the same.
const NOISE: [&str; 3] = ["host_dropped_framing", "host_bad_heads", "host_dropped_malformed"];
/// How long a lie needs attention.
const RECENT: Duration = Duration::from_secs(24 * 60 * 60);

/// Something that no correct guest does.
#[derive(Debug)]
pub(crate) struct Lie {
    pub(crate) server: ServerId,
    /// A clause that names the server.
    pub(crate) what: String,
    /// It is from the last day, or from the lifetime of this process.
    pub(crate) is_recent: bool,
}

/// All lies that the reports show.
pub(crate) fn find(now: &Snapshot) -> Vec<Lie> {
    let of = |(id, _)| [invalid_proposal(now, id), noise(now, id)];
    now.servers().flat_map(of).flatten().collect()
}

/// The lies among what a client has ignored, which is listed by server.
pub(crate) fn told_to_client(ignored: &[Ignored]) -> impl Iterator<Item = Lie> {
    let liars = ServerId::all(ignored.len()).zip(ignored).filter(|(_, it)| it.is_suspicious());
    liars.map(|(server, ignored)| {
        let what = format!("the guest of server {server} has sent this page's client {ignored}");
        Lie { server, what, is_recent: true }
    })
}

fn invalid_proposal(now: &Snapshot, server: ServerId) -> Option<Lie> {
    let name = format!("{INVALID_PROPOSAL}{server}");
    let said = now.servers().filter_map(|(id, _)| now.counter(id, &name));
    let ago = Duration::from_millis(reached(now.f(), said)?);
    let what =
        format!("the guest of server {server} made an invalid proposal {} ago", roughly(ago));
    Some(Lie { server, what, is_recent: ago < RECENT })
}

/// A host keeps these counts for as long as its register files.
fn noise(now: &Snapshot, server: ServerId) -> Option<Lie> {
    let count =
        NOISE.iter().filter_map(|name| now.counter(server, name)).fold(0, u64::saturating_add);
    let times = if count == 1 { "once".to_owned() } else { format!("{count} times") };
    let what = format!("a guest of server {server} has handed its host noise {times}");
    (count > 0).then_some(Lie { server, what, is_recent: false })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::tests::of;

    #[test]
    fn it_takes_f_plus_1_servers_to_accuse_one() {
        let accuses = |ms| [("invalid_proposal_ms:1", ms)];
        assert!(find(&of([&accuses(0), &[], &[]])).is_empty());
        let lies = find(&of([&accuses(u64::MAX), &[], &accuses(120_000)]));
        let [lie] = &lies[..] else { panic!("{lies:?}") };
        assert!(
            lie.is_recent && lie.what.ends_with("1 made an invalid proposal 2 min ago"),
            "{lie:?}"
        );
    }

    #[test]
    fn noise_is_named_on_its_own_servers_word() {
        let noise = [("host_bad_heads", u64::MAX), ("host_dropped_framing", 1)];
        let lies = find(&of([&[("host_dropped_stale", 1)], &[], &noise]));
        assert_eq!(Vec::from_iter(lies.iter().map(|lie| lie.server.0)), [2]);
    }
}
