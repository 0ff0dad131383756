//! Drops the last requests of a backup (U10). Its snapshot and an order number go in, and a
//! snapshot that ends with the request before that one comes out. The steps of the lease clock
//! after it go too, because one may be what crashes. Only calls of the backlog can be dropped.

use std::collections::BTreeMap;

use bytes::Bytes;
use shared_registers::codec::Malformed;
use shared_registers::crypto::ClusterId;
use shared_registers::ids::{ClientId, Micros, OrderNumber};

use super::restored::rebind_history;
use super::{
    Content, Kind, Manifest, Recorder, Snapshot, last_before_backlog, restore_application,
};
use crate::application::{Application, Delivered};
use crate::ledger::{self, Last};

/// Why a backup cannot end before a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotCut {
    /// The request is part of the application's state, as are all up to this one.
    #[error("its snapshot already includes all requests up to number {0}")]
    Executed(OrderNumber),
    /// The request is not even the next after this one, which is the backup's last.
    #[error("it ends with request {0}")]
    Absent(OrderNumber),
    /// A part cannot be decoded.
    #[error("its snapshot is malformed")]
    Malformed(#[from] Malformed),
}

impl Snapshot {
    /// The snapshot of a backup of `cluster`, without all that follows request `number - 1`.
    pub fn before(&self, cluster: &ClusterId, number: OrderNumber) -> Result<Snapshot, NotCut> {
        if number.0.saturating_sub(1) > self.delivered.0 {
            return Err(NotCut::Absent(self.delivered));
        }
        let executed = last_before_backlog(&self.parts, self.delivered)?;
        if number <= executed {
            return Err(NotCut::Executed(executed));
        }
        let delivered = OrderNumber(number.0 - 1);
        let mut cut = Cut { last: delivered, is_past: executed == delivered, ..Cut::default() };
        // Without a backlog, this would record a `restore` that the cluster has never made.
        if self.parts.iter().any(|part| part.entry.kind == Kind::Backlog) {
            restore_application(&mut cut, &self.parts)?;
        }
        let of = |kind| self.parts.iter().filter(move |part| part.entry.kind == kind).cloned();
        let manifest = Manifest::decode(&self.manifest, &self.checkpoint)?;
        let history = Vec::from_iter(of(Kind::History));
        let mut parts = rebind_history(&manifest, &history, cluster, delivered)?;
        for part in of(Kind::Clients) {
            parts.extend(ledger::rewound(&part, &cut.last_kept)?);
        }
        parts.extend(of(Kind::Application).chain(cut.kept.take_parts()));
        let Manifest { time, skipped, first, .. } = manifest;
        let content = Content { delivered, time, skipped, first: first.min(number), parts };
        Ok(Snapshot::initial(cluster, self.checkpoint.cut.len(), &content))
    }
}

/// Records the calls of a backlog up to a request.
#[derive(Default)]
struct Cut {
    last: OrderNumber,
    kept: Recorder,
    is_past: bool,
    /// For each client that loses requests outside its lanes. It must not be told that they were
    /// delivered.
    last_kept: BTreeMap<ClientId, Last>,
}

impl Cut {
    fn keeps(&mut self, message: &Delivered<'_>) -> bool {
        self.is_past |= message.order >= self.last;
        message.order <= self.last
    }
}

impl Application for Cut {
    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        if self.keeps(message) {
            return self.kept.execute(message);
        }
        let id = message.id;
        self.last_kept.entry(id.client).or_insert((id.session, id.count.saturating_sub(1)));
        Vec::new()
    }

    fn execute_in_lane(&mut self, lane: ClientId, message: &Delivered<'_>) -> Vec<u8> {
        if self.keeps(message) { self.kept.execute_in_lane(lane, message) } else { Vec::new() }
    }

    fn on_lane_closed(&mut self, lane: ClientId) {
        if !self.is_past {
            self.kept.on_lane_closed(lane);
        }
    }

    fn advance(&mut self, micros: u64) {
        if !self.is_past {
            self.kept.advance(micros);
        }
    }

    /// An earlier restore stays, or fencing tokens could fall below those that it has led to.
    fn on_cluster_restored(&mut self, time: Micros) {
        self.kept.on_cluster_restored(time);
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        self.kept.snapshot()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        self.kept.restore(chunks)
    }
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::OrderId;
    use shared_registers::order;

    use super::*;
    use crate::history::{History, Kept};
    use crate::ledger::Ledger;

    const CLUSTER: ClusterId = ClusterId([1; 32]);

    /// A backup of `last` requests. Its backlog begins with the third, and ends with a restore.
    /// Other calls follow each request but the one that `ends` it.
    fn backup(last: u64, retained: usize, ends: bool) -> Snapshot {
        let (mut ledger, mut history) = (Ledger::new(2), History::new(retained, usize::MAX));
        let mut backlog = Recorder::default();
        backlog.restore(&[]).unwrap();
        for count in 1..=last {
            let id = OrderId { client: ClientId(1), session: 7, count };
            let (order, time) = ledger.deliver(id, Micros(0)).unwrap();
            let digest = order::digest(&CLUSTER, id, b"x");
            history.push(Kept { id, digest, time, payload: Bytes::from_static(b"x") });
            if count > 2 {
                backlog.execute(&Delivered { order, id, time, payload: b"x" });
            }
            if count >= 2 && !(ends && count == last) {
                backlog.advance(count);
                backlog.on_lane_closed(ClientId(9));
            }
        }
        backlog.on_cluster_restored(Micros(5));
        let parts = history.parts().chain(ledger.parts()).chain(backlog.take_parts()).collect();
        let (delivered, first) = (ledger.delivered(), history.first());
        let content = Content { delivered, time: Micros(0), skipped: 0, first, parts };
        Snapshot::initial(&CLUSTER, 3, &content)
    }

    #[test]
    fn u10_a_cut_backup_equals_one_that_was_taken_right_after_the_last_kept_request() {
        let cut = |number| backup(6, 100, false).before(&CLUSTER, OrderNumber(number));
        for number in 3..=7 {
            let earlier = backup(number - 1, 100, true);
            assert_eq!(cut(number).unwrap().checkpoint(), earlier.checkpoint());
        }
        for number in [0, 2] {
            assert_eq!(cut(number).err(), Some(NotCut::Executed(OrderNumber(2))));
        }
        for number in [8, u64::MAX] {
            assert_eq!(cut(number).err(), Some(NotCut::Absent(OrderNumber(6))));
        }
    }

    #[test]
    fn u10_a_backup_without_any_call_stays_as_it_is() {
        let (delivered, first) = (OrderNumber(0), OrderNumber(1));
        let content = Content { delivered, time: Micros(0), skipped: 0, first, parts: Vec::new() };
        let empty = Snapshot::initial(&CLUSTER, 3, &content);
        assert_eq!(empty.before(&CLUSTER, first).unwrap().checkpoint(), empty.checkpoint());
    }

    #[test]
    fn u10_a_cut_may_leave_no_history() {
        let cut = backup(6, 1, false).before(&CLUSTER, OrderNumber(4)).unwrap();
        let restored = cut.restored_as(&ClusterId([2; 32]), Micros(9)).unwrap();
        assert_eq!(restored.delivered(), OrderNumber(3));
        assert!(restored.parts().iter().all(|part| part.entry.kind != Kind::History));
    }
}
