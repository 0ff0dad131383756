//! Takes the values of replaced and deleted spaces out of the state's bytes (S16).
//!
//! A removed item stays in its segment until half of that segment is removed, and so gets into
//! every snapshot and backup. After a conversion, such items hold the old plaintext. A scrub
//! rewrites their segments, a few with each request, so that other clients hardly wait.

use super::Service;
use super::canary::{ServiceCanary, is_broken};
use super::items::Item;
use super::receipts::has_values;
use super::rights::require;
use super::spaces::Spaces;
use super::tickets::State;
use crate::limits::SCRUBBED_PER_REQUEST;
use crate::{Action, Error, Scrub, codec};

/// Whether a removed item may have a value of a space that is gone. A ticket moves to the copy with
/// its old values, so its space says nothing.
fn may_be_old(spaces: &Spaces, item: &[u8]) -> bool {
    match codec::parse(item) {
        Some(Item::Written(space, ..) | Item::Held(space, ..)) => !spaces.contains(space),
        Some(Item::Ticket(_, pending)) => !matches!(pending.state, State::Watching(_)),
        _ => false,
    }
}

impl Service {
    /// Does the step after `so_far`.
    pub(super) fn scrub(&mut self, client: u32, so_far: Scrub) -> Result<Scrub, Error> {
        require(client, client == 0, Action::Configure)?;
        Ok(match so_far {
            Scrub::Freeing | Scrub::AwaitsClient(_) => self.begin_scrub(),
            Scrub::Rewriting { from, until } => self.rewrite_some(from, until),
            Scrub::Done => Scrub::Done,
        })
    }

    /// A scrub passes over each segment once, so every old value must be removed before it begins.
    fn begin_scrub(&mut self) -> Scrub {
        let is_freeing = self.spaces.all().any(|space| space.is_deleted());
        if is_freeing && !is_broken(ServiceCanary::ScrubsBeforeFreeing) {
            return Scrub::Freeing;
        }
        if let Some(client) = self.client_with_old_grant()
            && !is_broken(ServiceCanary::ScrubsPastGrants)
        {
            return Scrub::AwaitsClient(client);
        }
        if !is_broken(ServiceCanary::ScrubKeepsReceipts) {
            self.receipts.drop_those_with_values();
        }
        self.store.scrub_open(|item| may_be_old(&self.spaces, item));
        Scrub::Rewriting { from: 0, until: self.store.next_id() }
    }

    /// A grant is the only copy of its result, so it must stay until its client has it.
    fn client_with_old_grant(&self) -> Option<u32> {
        self.tickets.all().find_map(|(handle, pending)| {
            let State::Granted(grant) = &pending.state else { return None };
            let grant = grant.decode();
            let space = self.spaces.get(pending.space);
            // A conversion makes its revision the oldest, so a later grant has the present key.
            let is_old = space.protected.is_some() && grant.revision <= space.head.oldest;
            (is_old && grant.outcome.as_ref().is_ok_and(has_values)).then_some(handle.client)
        })
    }

    fn rewrite_some(&mut self, mut from: u64, until: u64) -> Scrub {
        for _ in 0..SCRUBBED_PER_REQUEST {
            match self.store.scrub_next(from..until, |item| may_be_old(&self.spaces, item)) {
                Some(first) => from = first + 1,
                None => return Scrub::Done,
            }
        }
        Scrub::Rewriting { from, until }
    }
}
