//! Gets the bytes of replies past a slow server (Z8, Z9). Replies go in. Early fetches come out,
//! and the messages that tell a server whether to send long bodies.

use shared_registers::ids::{Micros, ServerId};

use super::slow_link::{LinkCanary, is_broken, transfer_time};
use super::{CONTROL, ClientSession, Entry, Output};
use crate::lanes::BIND;
use crate::limits::SHORT_RESULT_BYTES;
use crate::messages::{Body, Reply, ToServer, reply_digest};
use crate::routes::DIGESTS_ONLY;

impl ClientSession {
    /// The server that this session has just found slow, for
    /// [`Asker::avoid`](crate::queries::Asker::avoid).
    pub fn take_slow_server(&mut self) -> Option<ServerId> {
        self.slow.found.take()
    }

    /// Z8: notes that bytes have arrived from a server, also those of an unfinished frame.
    pub fn on_bytes(&mut self, server: ServerId, bytes: u64) {
        self.slow.on_bytes(server, bytes);
    }

    /// Z8: takes the bytes of replies from other servers for a while.
    pub fn avoid(&mut self, now: Micros, server: ServerId, out: &mut Vec<Output>) {
        self.slow.add(now, server);
        if self.slow.contains(now, server) {
            self.servers[server.index()].is_spared = true;
            self.spare(server, out);
        }
    }

    /// Tells a server that is avoided to send no long bodies.
    pub(super) fn spare(&self, server: ServerId, out: &mut Vec<Output>) {
        let known = &self.servers[server.index()];
        if known.is_spared && known.is_up() {
            out.push(Output::Send(server, DIGESTS_ONLY));
        }
    }

    /// The servers that are not avoided, in the order in which it is their job to send bodies.
    pub(super) fn senders(&self) -> impl Iterator<Item = ServerId> {
        let n = self.config.n;
        let all = (1..=n).map(move |step| ServerId(((self.sequencer.index() + step) % n) as u16));
        all.filter(|server| !self.servers[server.index()].is_spared)
    }

    /// Z9: looks at a reply before it counts. The server that stands in for a slow one is asked
    /// for the bytes at once.
    pub(super) fn steer_bytes(
        &mut self,
        now: Micros,
        server: ServerId,
        reply: &Reply,
        out: &mut Vec<Output>,
    ) {
        let Reply { session, count, .. } = *reply;
        match &reply.body {
            // A fetch has made it send bodies again.
            Body::Here(bytes) if bytes.len() > SHORT_RESULT_BYTES => self.spare(server, out),
            Body::Elsewhere if self.stands_in(server) && reply.digest != reply_digest(&[]) => {
                let Some(entry) = self.entries.get_mut(&(session, count)) else { return };
                if entry.open_to(server) && entry.responses.iter().all(|it| it.bytes.is_none()) {
                    let again = transfer_time(self.config.max_payload_bytes);
                    entry.responses[server.index()].fetch_after =
                        now.plus(again.min(self.config.resend));
                    self.counters.fetches += 1;
                    out.push(Output::Send(server, ToServer::FetchReply { session, count }));
                }
            }
            _ => {}
        }
    }

    fn stands_in(&self, server: ServerId) -> bool {
        self.servers[(self.sequencer.index() + 1) % self.config.n].is_spared
            && self.senders().find(|it| self.servers[it.index()].is_up()) == Some(server)
            && !is_broken(LinkCanary::Z9WaitsForSlow)
    }

    /// Z8: the sender of a long reply that a fetch has brought much faster.
    pub(super) fn overtaken_sender(&self, entry: &Entry) -> Option<ServerId> {
        let agreed = entry.agreed.as_ref()?;
        let race = agreed.race?;
        let mut votes = entry.responses.iter().filter(|it| it.vote == Some(agreed.value));
        let len = votes.find_map(|it| it.bytes.as_ref())?.len();
        let is_overtaken = len > SHORT_RESULT_BYTES
            && self.slow.is_outpaced(race, len)
            && entry.responses[race.sender.index()].bytes.is_none();
        is_overtaken.then_some(race.sender)
    }

    /// A request has its answer. Updates who is avoided, and tells those servers.
    pub(super) fn judge_sender(
        &mut self,
        now: Micros,
        entry: &Entry,
        overtaken: Option<ServerId>,
        out: &mut Vec<Output>,
    ) {
        if let Some(sender) = overtaken
            && self.slow.on_late(now, sender)
        {
            self.link.drop_credit();
            self.avoid(now, sender, out);
        }
        for (id, server) in ServerId::all(self.config.n).zip(&mut self.servers) {
            if server.is_spared && !self.slow.contains(now, id) {
                server.is_spared = false;
                let fetch = ToServer::FetchReply { session: self.session, count: BIND };
                out.extend(server.is_up().then_some(Output::Send(id, fetch)));
            }
            // Any fetch makes it send bodies again, also one about a lane or a loss.
            let was_asked = entry.responses[id.index()].fetch_after > Micros(0)
                || entry.ticket == CONTROL
                || entry.resends > 0;
            if was_asked && server.is_spared && server.is_up() {
                out.push(Output::Send(id, DIGESTS_ONLY));
            }
        }
    }
}
