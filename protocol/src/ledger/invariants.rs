//! What holds in a ledger between two requests, whatever the committed batches contain.
//!
//! Only tests, the simulator and the fuzzers check this list.

use std::collections::BTreeSet;

use super::entry::Entry;
use super::lanes::Lanes;
use super::{Client, KeptReply, Ledger};
use crate::limits::{
    CLIENTS_PER_PART, ENDED_LANES_KEPT, KEPT_REPLIES, KEPT_REPLY_TOTAL_BYTES, LANE_WINDOW,
    MAX_LANES, SHARED_WINDOW,
};
use crate::snapshot::Part;

/// The head of a group's part, and that of a key's lanes, begins with two `u32`.
const PART_PREFIX_BYTES: usize = 8;

impl Ledger {
    /// Panics if an invariant is broken. The reply to the last delivery must be kept already.
    pub(crate) fn check_invariants(&self) {
        for client in &self.clients {
            self.check_entry(&client.own, KEPT_REPLIES);
            client.lanes.iter().for_each(|lanes| self.check_lanes(lanes));
        }

        // The sums decide which replies are dropped. A restored replica adds them up anew, so a sum
        // that has drifted would give it another state than the others.
        let large: usize = self.clients.iter().map(Client::large).sum();
        assert_eq!(self.large, large, "the ledger's sum of large replies has drifted");

        // The replies exceed their total only by what each key may always keep: its share, or its
        // newest reply. So no client can take the last reply away from another.
        let fits = large <= KEPT_REPLY_TOTAL_BYTES || !self.clients.iter().any(Client::can_evict);
        assert!(fits, "large replies exceed their total without need");

        self.check_cached_parts();
    }

    /// Checks the entry of a sender that keeps at most `most` replies.
    fn check_entry(&self, entry: &Entry, most: usize) {
        // A sender's requests are delivered without a gap (C2). So the kept replies are those to
        // its last requests, and a count finds its reply by subtraction.
        let mut newest_first = entry.replies.iter().rev().zip(0..);
        let is_dense = newest_first.all(|(reply, back)| reply.count + back == entry.last.1);
        assert!(is_dense, "the kept replies do not lead up to the last request");

        // A sender has only so many requests in flight, and needs no older reply.
        assert!(entry.replies.len() <= most, "a sender keeps too many replies");

        // The total order respects each sender's own order, and only a delivery has a reply.
        let numbers = entry.replies.iter().map(|reply| reply.order);
        assert!(numbers.chain([self.delivered]).is_sorted(), "replies are out of order");

        let large: usize = entry.replies.iter().map(KeptReply::large).sum();
        assert_eq!(entry.large, large, "a sender's sum of large replies has drifted");
    }

    fn check_lanes(&self, lanes: &Lanes) {
        // Lanes exist only where keys are shared, and the snapshot says so by its mark (M1).
        assert!(self.shares_keys && self.is_marked, "a key has lanes before the switch");

        for (session, lane) in &lanes.open {
            // A lane is one session for life. A snapshot names it only by its last request.
            assert_eq!(lane.entry.last.0, *session, "a lane has changed its session");
            self.check_entry(&lane.entry, lane.window);
        }

        // A session that is over never opens again, so a replay of its requests is skipped. The
        // floor stands for the ended sessions that no longer fit into the list (M4).
        let is_over = |session: &u64| *session > lanes.floor && !lanes.open.contains_key(session);
        assert!(lanes.ended.iter().all(is_over), "an ended lane is open, or below the floor");

        // A process has one lane at a time. Otherwise a request that it has left in an earlier lane
        // could be delivered after its later requests (M5).
        let tokens: BTreeSet<_> = lanes.open.values().map(|lane| lane.token).collect();
        assert_eq!(tokens.len(), lanes.open.len(), "a process has two lanes");

        // However many processes share a key, its lanes and their windows are bounded (M3, M6).
        let windows: usize = lanes.open.values().map(|lane| lane.window).sum();
        let is_bounded = lanes.open.len() <= MAX_LANES
            && lanes.ended.len() <= ENDED_LANES_KEPT
            && windows <= lanes.open.len() * LANE_WINDOW + SHARED_WINDOW;
        assert!(is_bounded, "the lanes of a key exceed their bounds");

        let large: usize = lanes.open.values().map(|lane| lane.entry.large).sum();
        assert_eq!(lanes.large, large, "a key's sum of large replies has drifted");
    }

    /// Each change discards the cached part that it concerns. An outdated part would give this
    /// replica's snapshot another digest than those of the others (section 6).
    fn check_cached_parts(&self) {
        let groups = self.clients.chunks(CLIENTS_PER_PART);
        assert_eq!(self.parts.len(), groups.len(), "a group of clients has no place for its part");
        for (group, part) in groups.zip(&self.parts) {
            let Some(part) = part else { continue };
            let mut head = Vec::new();
            group.iter().for_each(|client| client.own.encode(&mut head, &mut Vec::new()));
            assert!(has_head(part, &head), "the cached part of a group is outdated");
        }
        for client in &self.clients {
            let Some(part) = &client.lanes_part else { continue };
            let mut head = Vec::new();
            client.lanes.iter().for_each(|lanes| lanes.encode(&mut head, &mut Vec::new()));
            assert!(has_head(part, &head), "the cached part of a key's lanes is outdated");
        }
    }
}

fn has_head(part: &Part, after_prefix: &[u8]) -> bool {
    part.head().get(PART_PREFIX_BYTES..) == Some(after_prefix)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shared_registers::crypto::{ClusterId, Digest};
    use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber};

    use super::*;
    use crate::corruption::assert_caught;
    use crate::lanes::{Control, FIRST_LANE, Token};

    const LANE: u64 = FIRST_LANE + 1;

    /// Has two replies and one lane of client 0, and has cached its parts.
    fn ledger() -> Ledger {
        let (mut ledger, client) = (Ledger::new(1), ClientId(0));
        for count in 1..=2 {
            ledger.deliver(OrderId { client, session: 1, count }, Micros(0)).unwrap();
            ledger.keep(client, Digest::default(), Bytes::new());
        }
        ledger.shares_keys = true;
        let open = Control { token: Token::default(), window: 1 }.encode();
        let id = OrderId { client, session: LANE, count: 1 };
        ledger.deliver_control((id, &open), Micros(0), &ClusterId([9; 32])).unwrap();
        assert_eq!(ledger.open_lanes(), 1);
        ledger.parts();
        ledger
    }

    fn lanes(ledger: &mut Ledger) -> &mut Lanes {
        ledger.clients[0].lanes.as_mut().unwrap()
    }

    #[test]
    fn a_corrupt_field_is_caught() {
        let caught = |message, corrupt: fn(&mut Ledger)| {
            assert_caught(ledger(), Ledger::check_invariants, corrupt, message);
        };
        caught("do not lead up", |ledger| ledger.clients[0].own.last.1 += 1);
        caught("out of order", |ledger| ledger.delivered = OrderNumber(1));
        caught("a sender's sum", |ledger| ledger.clients[0].own.large = 1);
        caught("a key's sum", |ledger| lanes(ledger).large = 1);
        caught("the ledger's sum", |ledger| ledger.large = 1);
        caught("before the switch", |ledger| ledger.is_marked = false);
        caught("an ended lane is open", |ledger| _ = lanes(ledger).ended.insert(LANE));
        caught("exceed their bounds", |ledger| {
            lanes(ledger).open.get_mut(&LANE).unwrap().window += SHARED_WINDOW + 1;
        });
        caught("of a group is outdated", |ledger| ledger.clients[0].own.last.0 += 1);
        caught("of a key's lanes is outdated", |ledger| lanes(ledger).floor += 1);
    }
}
