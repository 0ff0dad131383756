//! Sends proposals ahead of their sync (Y1), and cuts the power between the two.

use host_agent::Input;
use rand::RngExt;
use shared_registers::ids::{Micros, ServerId};

use crate::engine::{Event, Sim};

/// How long a proposal's sync holds up the frames behind it.
const SYNC_TIME: (Micros, Micros) = (Micros(10), Micros(3_000));

impl Sim {
    /// Whether the host sends its proposals ahead now.
    pub(crate) fn sends_ahead(&self, host: ServerId) -> bool {
        let process = self.servers[host.index()].host.as_ref();
        process.is_some_and(|it| it.registers().marks_votes())
            && self.plan.hosts.sending_ahead >> host.0 & 1 == 1
    }

    pub(super) fn send_ahead(&mut self, from: ServerId) {
        let Some(process) = &mut self.servers[from.index()].host else { return };
        let Some(frame) = process.take_ahead() else { return };
        let mut peers =
            Vec::from_iter(ServerId::all(self.plan.n).filter(|it| process.takes_ahead(*it)));
        peers.retain(|to| {
            let generation = self.trusted.link(from, *to).generation;
            self.trusted.direction(*to, from).told == generation
                && self.trusted.direction(from, *to).in_flight < self.plan.trusted.window
        });
        let server = &mut self.servers[from.index()];
        let may_fail = server.loss.is_none() && server.dies_after.is_none();
        if let Some((until, back)) = server.loses_proposal.take()
            && may_fail
            && self.now < until
        {
            return self.lose_proposal(from, &frame, &peers, back);
        }
        for to in peers {
            let at = self.next_arrival(from, to);
            let synced = at.plus(self.draw_duration(SYNC_TIME));
            let direction = self.trusted.direction(from, to);
            direction.in_flight += 1;
            direction.bytes += frame.len();
            direction.floor = synced;
            let generation = self.trusted.link(from, to).generation;
            self.at(at, Event::HostFrame { to, from, generation, bytes: frame.clone() });
        }
    }

    /// The frame arrives at once, because a broken link loses all that is in flight.
    fn lose_proposal(&mut self, host: ServerId, frame: &[u8], peers: &[ServerId], back: Micros) {
        self.count("power failure between sending ahead and syncing");
        self.lose_power(host);
        self.crash_host(host);
        self.after(back, Event::HostStart(host));
        self.restart_guest_after_loss(host, back);
        for peer in peers {
            if self.disk_rng.random_bool(0.8) {
                self.step_host(*peer, Input::PeerFrame(host, frame));
            }
        }
    }
}
