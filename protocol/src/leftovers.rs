//! Decides whether the records, snapshots or tickets of a server's earlier guests still count (U17).
//! The status reports of all servers go in, of which `f` may be lies.

use shared_registers::ids::{Micros, ServerId};

use crate::limits::TICKET_LIFETIME;
use crate::messages::Status;

/// The status counter with a bit for each server whose stream holds an open claim.
pub(crate) const OPEN_CLAIMS: &str = "open_claims";
/// The status counter that is 1 once a guest has made up for its predecessors.
pub(crate) const TAKEN_OVER: &str = "taken_over";
/// The status counter with the milliseconds since a guest has caught up and begun to act.
pub(crate) const ACTIVE_MS: &str = "active_ms";

/// What remains of a server's earlier guests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Leftovers {
    /// Nothing, by the word of its guest and of `f` others.
    Gone,
    /// Only tickets, and what other guests remember. They end within this time.
    Expiring(Micros),
    /// A claim that the next intruder could complete.
    OpenClaim,
    /// Its guest has yet to vote, or to store a snapshot that was claimed.
    Pending,
    /// Too few guests tell: they are down, or catch up.
    Unknown,
}

impl Leftovers {
    /// `reports` has an entry for each server, by id.
    pub fn of(server: ServerId, reports: &[Option<&Status>]) -> Leftovers {
        let f = reports.len() / 2;
        let own = reports.get(server.index()).copied().flatten();
        let sees_claim = |report| Some(counter(report, OPEN_CLAIMS)? >> server.0 & 1 == 1);
        let saying = |open| reports.iter().filter(|it| sees_claim(**it) == Some(open)).count();
        if sees_claim(own) == Some(true) || saying(true) > f {
            return Leftovers::OpenClaim;
        }
        // Its age would not do: an earlier guest's frames can wait for minutes behind a full ring.
        let active = Micros(counter(own, ACTIVE_MS).unwrap_or(0).saturating_mul(1_000));
        match counter(own, TAKEN_OVER) {
            None => Leftovers::Unknown,
            Some(0) => Leftovers::Pending,
            Some(_) if saying(false) <= f => Leftovers::Unknown,
            Some(_) if active < TICKET_LIFETIME => {
                Leftovers::Expiring(TICKET_LIFETIME.since(active))
            }
            Some(_) => Leftovers::Gone,
        }
    }
}

/// A guest that catches up, or has no host, has not read all claims.
fn counter(report: Option<&Status>, name: &str) -> Option<u64> {
    let status = report.filter(|status| status.host_up && status.catching_up.is_none())?;
    status.counters.iter().find(|(found, _)| found == name).map(|(_, value)| *value)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What remains on server 0. A report has the open claims, and whether its guest has taken over.
    fn judge(reports: [Option<(u64, u64)>; 3]) -> Leftovers {
        let status = |(open, taken_over)| {
            let counters = [(OPEN_CLAIMS, open), (TAKEN_OVER, taken_over), (ACTIVE_MS, u64::MAX)];
            let counters = counters.map(|(name, value)| (name.to_owned(), value)).into();
            Status { host_up: true, counters, ..Status::default() }
        };
        let reports = reports.map(|report| report.map(status));
        Leftovers::of(ServerId(0), &reports.each_ref().map(Option::as_ref))
    }

    #[test]
    fn u17_one_guest_can_neither_clear_its_server_nor_accuse_another() {
        let content = Some((0, 1));
        let accusing = Some((u64::MAX, 1));
        assert_eq!(judge([content, content, accusing]), Leftovers::Gone);
        assert_eq!(judge([content, accusing, accusing]), Leftovers::OpenClaim);
        assert_eq!(judge([content, accusing, None]), Leftovers::Unknown);
        assert_eq!(judge([content, None, None]), Leftovers::Unknown);
    }

    #[test]
    fn u17_the_others_cannot_clear_a_server_without_its_guest() {
        let content = Some((0, 1));
        assert_eq!(judge([Some((1, 0)), content, content]), Leftovers::OpenClaim);
        assert_eq!(judge([Some((0, 0)), content, content]), Leftovers::Pending);
        assert_eq!(judge([None, content, content]), Leftovers::Unknown);
    }
}
