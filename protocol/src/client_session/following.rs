//! Moves a session to the next generation (G8). The new cluster id and request keys go in. The
//! unanswered requests keep their ids, so none is executed twice.

use shared_registers::crypto::{ClusterId, MacKey};
use shared_registers::ids::{Micros, Term};

use super::{ClientSession, ResponseState, Server, TRANSFER_CAP, transfer_time};
use crate::messages::OrderMessage;
use crate::slow_servers::SlowServers;

impl ClientSession {
    /// Forgets all servers, and continues with those of `cluster`. None is connected yet.
    ///
    /// # Panics
    ///
    /// If the number of keys is not `2f + 1`.
    pub fn follow(&mut self, now: Micros, cluster: ClusterId, order_keys: Vec<MacKey>) {
        let n = order_keys.len();
        assert!(n % 2 == 1, "need 2f + 1 keys");
        let config = &mut self.config;
        config.n = n;
        config.f = n / 2;
        config.cluster = cluster;
        config.order_keys = order_keys;
        self.servers = vec![Server::default(); n];
        self.slow = SlowServers::new(n);
        self.sequencer = Term(0).sequencer(n);
        self.signing.forget_servers();
        self.lost.follow(n);
        self.resumed.iter_mut().for_each(|resumed| resumed.follow(n));
        self.lane.iter_mut().for_each(|lane| lane.follow(n));
        let mut queued = 0;
        for entry in self.entries.values_mut() {
            let id = entry.message.id;
            let payload = std::mem::take(&mut entry.message.payload);
            entry.message = match self.signing.signs_all() {
                true => OrderMessage::new(&cluster, id, payload, &[]).signed(&config.signing),
                false => OrderMessage::new(&cluster, id, payload, &config.order_keys),
            };
            entry.responses = vec![ResponseState::default(); n];
            queued += n * entry.message.payload.len();
            let due = now.plus(config.resend);
            entry.resend_at = due.plus(transfer_time(queued));
            entry.resends = 0;
            entry.patient_until = due.plus(TRANSFER_CAP);
            // Every server may have its reply. The pause is no sequencer's fault (P7).
            entry.spread = true;
            entry.sent = None;
        }
        self.quiet_until = now;
    }
}
