//! The switch to large limits, the limits of a space, and the room in a reply.

use super::Service;
use super::execution::EntryLimit;
use super::protection::Caller;
use super::retention::Retention;
use super::space::SpaceId;
use crate::limits::{DEFAULT_SPACE_BYTES, ETCD_SPACE_BYTES, LARGE_ENTRY_BYTES};
use crate::{ETCD_SPACE, Error, LimitsInfo, SpaceLimits, SpaceOptions, rules, validation};

/// How much one reply may hold.
#[derive(Clone, Copy)]
pub(super) struct Room {
    /// Bytes of one page of entries or changes.
    pub(super) page_bytes: usize,
    /// Bytes of all entries.
    pub(super) reply_bytes: usize,
    /// Bytes of one change. Without large limits every change fits.
    pub(super) change_bytes: usize,
    /// Whether the client expects that the count of any range may come in pages.
    pub(super) counts_in_pages: bool,
}

impl Room {
    /// The room for a read that has the reply to itself. Fewer pages make a long read quicker.
    pub(super) fn for_lone_read(self) -> Room {
        let page_bytes = if self.counts_in_pages { self.reply_bytes / 5 * 4 } else { 0 };
        Room { page_bytes: page_bytes.max(self.page_bytes), ..self }
    }
}

impl Service {
    /// The room for a request that is [marked](crate::Request::mark), or for another.
    ///
    /// With large limits, entries may take 15/16 of a message. That is enough for the largest
    /// entry, and in a large message for its previous version too.
    pub(super) fn room(&self, is_marked: bool) -> Room {
        let page = self.sizes.page_bytes;
        let reply = self.sizes.reply_bytes;
        let (page_bytes, reply_bytes) = match (self.rules.has_large_replies, is_marked) {
            (false, _) => (page, reply),
            (true, false) => (page, reply / 4 * 5),
            (true, true) => (4 * page, reply / 2 * 5),
        };
        let change_bytes = if self.rules.bounds_change_bytes { reply_bytes } else { usize::MAX };
        Room { page_bytes, reply_bytes, change_bytes, counts_in_pages: is_marked }
    }

    /// Switches to the large limits, as [`LargeRequest::Raise`](crate::LargeRequest::Raise) does.
    pub fn raise_limits(&mut self) {
        if *self.rules != rules::SMALL {
            return;
        }
        self.set_rules(&rules::LARGE);
        for head in self.spaces.heads() {
            let space = self.spaces.get_mut(head.id);
            let swept = space.history.first().map_or(self.store.next_id(), |(_, item)| item);
            space.retention = Some(Retention { swept, ..Retention::default() });
        }
        let Some(id) = self.spaces.find(ETCD_SPACE) else { return };
        let space = self.spaces.get_mut(id);
        space
            .retention
            .iter_mut()
            .for_each(|it| it.limits.max_entry_bytes = Some(LARGE_ENTRY_BYTES));
        // A size that the operator has chosen stays.
        if space.options.bytes == DEFAULT_SPACE_BYTES {
            let options = SpaceOptions { bytes: ETCD_SPACE_BYTES, ..space.options.clone() };
            self.change_space(0, (id, ETCD_SPACE), options).expect("client 0 can change a space");
        }
    }

    /// A space in which the caller has a right, and whose key it names.
    pub(super) fn usable_space(&self, caller: Caller<'_>, name: &str) -> Result<SpaceId, Error> {
        let id = self.visible_space(caller.client, name)?;
        self.check_envelope(id, caller).map(|()| id)
    }

    pub(super) fn visible_space(&self, client: u32, name: &str) -> Result<SpaceId, Error> {
        validation::name(name)?;
        let id = self.spaces.find(name).ok_or_else(|| Error::NoSpace(name.to_owned()))?;
        self.rights(id, client).to_use().map(|()| id)
    }

    pub(super) fn change_limits(
        &mut self,
        client: u32,
        id: SpaceId,
        new: SpaceLimits,
    ) -> Result<(), Error> {
        self.check_limits(client, id, new)?;
        self.store_limits(id, new);
        self.retain_history(id, 0);
        Ok(())
    }

    pub(super) fn check_limits(
        &self,
        client: u32,
        id: SpaceId,
        new: SpaceLimits,
    ) -> Result<(), Error> {
        new.validate()?;
        self.rights(id, client).to_administer()?;
        let old = self.limits_info(id);
        let space = self.spaces.get(id);
        let entry_bytes = new.max_entry_bytes.unwrap_or(self.head.settings.max_entry_bytes);
        let allowed = old.max_entry_bytes.max(self.head.settings.max_entry_bytes);
        let history = new.history_bytes.unwrap_or(0);
        if entry_bytes > allowed || history > old.history_bytes.max(space.options.bytes) {
            self.check_creator(client)?;
        }
        Ok(())
    }

    pub(super) fn store_limits(&mut self, id: SpaceId, new: SpaceLimits) {
        if let Some(retention) = &mut self.spaces.get_mut(id).retention {
            if retention.limits.compaction != new.compaction {
                retention.marks.clear();
            }
            retention.limits = new;
        }
    }

    pub(super) fn entry_limit(&self, id: SpaceId) -> EntryLimit {
        let space = self.spaces.get(id);
        let most = space.limits().max_entry_bytes.unwrap_or(self.head.settings.max_entry_bytes);
        EntryLimit { most, overhead: space.overhead() }
    }

    pub(super) fn limits_info(&self, id: SpaceId) -> LimitsInfo {
        let space = self.spaces.get(id);
        LimitsInfo {
            limits: space.limits(),
            max_entry_bytes: self.entry_limit(id).most,
            history_bytes: space.history_budget(),
            history_used_bytes: space.history.cost_from(space.first_change()),
        }
    }
}
