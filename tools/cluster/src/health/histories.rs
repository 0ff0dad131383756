//! Finds the servers whose history differs from that of the others (R12).
//!
//! Hosts find the differences, but guests report them. A report therefore counts only if another
//! server bears it out, so that no liar can have an operator rebuild a server.

use std::cmp::Reverse;

use shared_registers::ids::ServerId;

use super::counters::Counters;
use super::finding::{Finding, inflect};
use super::{StatusReport, has, is_verified};

/// The servers from which server `id` says that it differs.
pub(super) fn named_by(id: ServerId, reports: &[StatusReport]) -> Vec<ServerId> {
    let status = reports[id.index()].as_ref().ok().filter(|status| is_verified(status));
    let hosts = status.and_then(|status| status.host_differs_from()).unwrap_or(0);
    ServerId::all(reports.len()).filter(|other| *other != id && has(hosts, *other)).collect()
}

pub(super) fn finding(id: ServerId, others: &[ServerId], reports: &[StatusReport]) -> Finding {
    let others = inflect("<servers>", others);
    let what = match reports[id.index()] {
        Ok(_) => "<servers> <has|have> another history than",
        Err(_) => "<servers> <does|do> not answer, and last had another history than",
    };
    Finding::new(id, format!("{what} {others}, so answered writes may be missing"))
}

/// What to say about server `id`, if it is one of those without which all others agree.
pub(super) fn why_odd(id: ServerId, reports: &[StatusReport]) -> Option<Finding> {
    let all = || ServerId::all(reports.len());
    let mut named = Vec::from_iter(all().map(|server| named_by(server, reports)));
    let mut pairs = credible_pairs(&named);
    let witnesses = all().filter(|server| pairs.iter().any(|[witness, _]| witness == server));
    if witnesses.count() <= reports.len() / 2 {
        return None;
    }
    while !pairs.is_empty() {
        let opponents = |server: ServerId| {
            let differs =
                |other: &_| pairs.contains(&[server, *other]) || pairs.contains(&[*other, server]);
            Vec::from_iter(all().filter(differs))
        };
        // Without a majority, the longest history stays.
        let oddness = |server: &ServerId| {
            let delivered = reports[server.index()].as_ref().map_or(0, |it| it.delivered.0);
            let admits_it = named[server.index()].len() > reports.len() / 2;
            (admits_it, opponents(*server).len(), Reverse(delivered))
        };
        let odd = pairs.iter().flatten().copied().max_by_key(oddness)?;
        if odd == id {
            return Some(finding(id, &opponents(id), reports));
        }
        // Its word says nothing about the differences among the rest.
        named[odd.index()].clear();
        let credible = credible_pairs(&named);
        pairs.retain(|pair| !pair.contains(&odd) && credible.contains(pair));
    }
    None
}

/// Each witness with a server that it names, if that server admits it or `f + 1` name that server.
fn credible_pairs(named: &[Vec<ServerId>]) -> Vec<[ServerId; 2]> {
    let f = named.len() / 2;
    let mut pairs = Vec::new();
    for (witness, others) in ServerId::all(named.len()).zip(named) {
        let is_borne_out = |other: &&ServerId| {
            named[other.index()].contains(&witness)
                || named.iter().filter(|names| names.contains(other)).count() > f
        };
        pairs.extend(others.iter().filter(is_borne_out).map(|other| [witness, *other]));
    }
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::walls::tests::reporting;

    /// The odd ones among servers that report these masks. Higher ids have delivered more.
    fn odd(masks: &[u64]) -> Vec<u16> {
        let report = |(delivered, mask): (u64, &u64)| {
            let mut status = reporting(&[("host_differs_from", *mask)]);
            status.delivered.0 = delivered;
            Ok(status)
        };
        let reports = Vec::from_iter((0..).zip(masks).map(report));
        (0..masks.len() as u16).filter(|id| why_odd(ServerId(*id), &reports).is_some()).collect()
    }

    #[test]
    fn liars_alone_raise_no_alarm() {
        assert!(odd(&[0, 0, u64::MAX]).is_empty());
        assert!(odd(&[0, 0, 0, u64::MAX, u64::MAX]).is_empty());
    }

    #[test]
    fn a_liar_neither_hides_the_odd_server_nor_shifts_the_blame() {
        for lie in 0..8 {
            assert!(matches!(odd(&[0b010, 0b101, lie])[..], [1] | [1, 2]));
            assert_eq!(odd(&[0b010, lie, 0b010]), [1]);
        }
    }

    #[test]
    fn the_majority_stays_or_else_the_longest_history() {
        assert_eq!(odd(&[0b11000, 0b11000, 0b11000, 0b00111, 0b00111]), [3, 4]);
        assert_eq!(odd(&[0b110, 0b101, 0b011]), [0, 1]);
    }
}
