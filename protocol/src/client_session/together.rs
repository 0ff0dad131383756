//! Submits several requests at once, so that they can share a signature (section 7).

use shared_registers::ids::Micros;

use super::{ClientSession, Input, Output, Ticket};
use crate::limits::SIGNED_TOGETHER;
use crate::messages::ToServer;

impl ClientSession {
    /// Like [`Input::Broadcast`] for each request. It takes them while the session has room, and at
    /// most `SIGNED_TOGETHER`. Returns how many it took.
    pub fn broadcast_together(
        &mut self,
        now: Micros,
        mut requests: impl Iterator<Item = (Ticket, Vec<u8>)>,
        out: &mut Vec<Output>,
    ) -> usize {
        let first = (self.session, self.last_count + 1);
        let before = out.len();
        let mut taken = 0;
        self.signing.begin_group(now);
        while taken < SIGNED_TOGETHER
            && self.has_room()
            && let Some((ticket, payload)) = requests.next()
        {
            self.step(now, Input::Broadcast { ticket, payload }, out);
            taken += 1;
        }
        if self.signing.end_group() {
            self.sign_from(first, &mut out[before..]);
        }
        taken
    }

    /// Signs the requests from `first` on, and their copies in `out`.
    fn sign_from(&mut self, first: (u64, u64), out: &mut [Output]) {
        let new = self.entries.range_mut(first..).map(|(_, entry)| &mut entry.message);
        self.config.signing.sign_together(&mut Vec::from_iter(new));
        for output in out {
            if let Output::Send(_, ToServer::Order(copy)) = output {
                let signed = &self.entries[&(copy.id.session, copy.id.count)].message;
                (copy.macs, copy.signature) = (signed.macs.clone(), signed.signature);
            }
        }
    }
}
