//! The first page of a range goes in, and etcd's answer comes out: whole, filtered and sorted.

use bytes::Bytes;
use coordination_client::batch::{Found, Get};
use coordination_client::raw::{Pages, SpaceIdentity};
use coordination_client::{Entry, Revision};
use tokio::task::yield_now;

use super::admission::ReadAdmission;
use super::check;
use super::filters;
use super::stream::Chunks;
use super::writes::Writes;
use crate::bulk::{self, Bulk};
use crate::context::Context;
use crate::errors::{COMPACTED, OVERTAKEN, Result, TOO_LONG};
use crate::keys::key_values;
use crate::limits::{INLINE_ITEMS, MAX_READ_BYTES, WHOLE_ANSWER_BYTES};
use crate::messages::{KeyValue, RangeRequest, RangeResponse, sort_order, sort_target};
use crate::refusals::Limit;

/// Reads the further pages for one request.
pub(super) struct Reader<'a> {
    context: &'a Context,
    /// The space of the first page, if that is known.
    space: Option<SpaceIdentity>,
    /// At most [`MAX_READ_BYTES`] and one page.
    bytes: u64,
    admission: ReadAdmission<'a>,
    /// Where the entries of a stream go, before its last page.
    chunks: Option<&'a Chunks>,
    /// How many entries have gone there.
    sent: usize,
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        context: &'a Context,
        space: Option<SpaceIdentity>,
        admission: ReadAdmission<'a>,
        chunks: Option<&'a Chunks>,
    ) -> Reader<'a> {
        Reader { context, space, bytes: 0, admission, chunks, sent: 0 }
    }

    pub(super) fn has_sent(&self) -> bool {
        self.sent > 0
    }

    /// Reads the rest at `revision`, and returns the answer without a header.
    ///
    /// A range between the writes of a transaction has seen only a part of that revision: the keys
    /// in `written`. No key changes twice, so all others are as in the revision before.
    pub(super) async fn complete(
        &mut self,
        request: &RangeRequest,
        first: Found,
        revision: Revision,
        written: Option<&Writes<'_>>,
    ) -> Result<RangeResponse> {
        let mut answer = RangeResponse { count: first.count as i64, ..RangeResponse::default() };
        let is_whole = first.next.is_none() && first.uncounted.is_none();
        let first_pages = (!is_whole).then(|| self.pages(&first.entries));
        self.append(request, first.entries, &mut answer, |_| true)?;
        let Some(mut pages) = first_pages else { return self.arrange(request, answer).await };
        let mut uncounted = first.uncounted;
        while uncounted.is_some() {
            // A stream has no permit meanwhile, so its first page must hold back other large reads.
            let answers = &self.context.front.budget.answers;
            let _first_page = self.chunks.map(|_| answers.charge(self.bytes as usize));
            let rest = Get { resume: uncounted, limit: Some(0), ..check::range(request)? };
            let page = Box::pin(page((self.context, &mut pages), request, rest, revision)).await?;
            answer.count += page.count as i64;
            uncounted = page.uncounted;
        }
        if first.next.is_some() && !self.is_satisfied(request, &answer) {
            let rest = Get { resume: first.next, ..check::range(request)? };
            if let Some(written) = written.filter(|_| rest.revision.is_none()) {
                let unlimited = RangeRequest { limit: 0, ..request.clone() };
                let count = answer.count;
                for (revision, is_new) in [(revision - 1, false), (revision, true)] {
                    let rest = Get { limit: None, ..rest.clone() };
                    let wanted = |key: &[u8]| written.contains(key) == is_new;
                    let rest = (rest, revision, self.pages(&[]));
                    answer = Box::pin(self.read(&unlimited, rest, answer, wanted)).await?;
                }
                answer.count = count;
            } else {
                answer =
                    Box::pin(self.read(request, (rest, revision, pages), answer, |_| true)).await?;
            }
        }
        self.arrange(request, answer).await
    }

    fn pages(&self, first: &[Entry]) -> Pages {
        self.context.pages(self.space, first)
    }

    async fn arrange(
        &self,
        request: &RangeRequest,
        answer: RangeResponse,
    ) -> Result<RangeResponse> {
        let sent = self.sent;
        if answer.kvs.len() > INLINE_ITEMS || self.is_long() {
            let request = request.clone();
            return bulk::in_background(move || request.arrange(answer, sent)).await;
        }
        Ok(request.arrange(answer, sent))
    }

    /// Reads a range at its revision, without the keys in `written`.
    pub(super) async fn unwritten(
        &mut self,
        request: &RangeRequest,
        written: &Writes<'_>,
    ) -> Result<Vec<KeyValue>> {
        let (all, wanted) = (check::range(request)?, |key: &[u8]| !written.contains(key));
        Ok(self
            .read(request, (all, 0, self.pages(&[])), RangeResponse::default(), wanted)
            .await?
            .kvs)
    }

    /// Appends the wanted keys of all pages from `rest` on.
    async fn read(
        &mut self,
        request: &RangeRequest,
        (mut rest, revision, mut pages): (Get, Revision, Pages),
        answer: RangeResponse,
        wanted: impl Fn(&[u8]) -> bool + Copy,
    ) -> Result<RangeResponse> {
        let context = self.context;
        let limit = rest.limit;
        let mut answer = Bulk::new(answer);
        let mut entries = Vec::new();
        loop {
            // With a limit, each visible entry is part of the answer.
            let taken = self.sent + answer.kvs.len() + entries.len();
            rest.limit = limit.map(|all| all.saturating_sub(taken as u64));
            if rest.limit == Some(0) && !entries.is_empty() {
                self.append(request, std::mem::take(&mut entries), &mut answer, wanted)?;
                if self.is_satisfied(request, &answer) {
                    return Ok(answer.into_inner());
                }
                continue;
            }
            let mut get = rest.clone();
            if filters::would_shorten(request, &rest) {
                self.append(request, std::mem::take(&mut entries), &mut answer, wanted)?;
                if self.is_satisfied(request, &answer) {
                    return Ok(answer.into_inner());
                }
                get = filters::add(request, get, &answer.kvs);
            }
            if let Some(chunks) = self.chunks {
                self.append(request, std::mem::take(&mut entries), &mut answer, wanted)?;
                self.sent += answer.kvs.len();
                self.bytes = 0;
                chunks.send(std::mem::take(&mut answer.kvs)).await?;
            }
            let held = self.bytes as usize;
            let _turn = self.admission.further_page(&rest.range, held, &entries).await?;
            // The cluster works on this page while the previous one is stored.
            let store = async {
                yield_now().await;
                self.append(request, entries, &mut answer, wanted)
            };
            let next = page((context, &mut pages), request, get, revision);
            let (page, ()) = tokio::try_join!(next, store)?;
            (entries, rest.resume) = (page.entries, page.next);
            if rest.resume.is_none() || self.is_satisfied(request, &answer) {
                self.append(request, entries, &mut answer, wanted)?;
                self.admission.last_page(self.bytes as usize).await?;
                return Ok(answer.into_inner());
            }
        }
    }

    /// Whether further pages would not change the answer.
    fn is_satisfied(&self, request: &RangeRequest, answer: &RangeResponse) -> bool {
        let is_cut = request.cuts(self.sent + answer.kvs.len());
        request.count_only || (request.sort_target == sort_target::KEY && is_cut)
    }

    fn is_long(&self) -> bool {
        self.bytes > WHOLE_ANSWER_BYTES as u64
    }

    fn append(
        &mut self,
        request: &RangeRequest,
        page: Vec<Entry>,
        answer: &mut RangeResponse,
        wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<()> {
        let added = add_page(answer, page, |kv| request.admits(kv) && wanted(&kv.key));
        self.bytes += added.iter().map(kv_bytes).sum::<usize>() as u64;
        if self.is_long() {
            bulk::pack(added);
        }
        if self.bytes > MAX_READ_BYTES { Err(Limit::Read.causes(TOO_LONG)) } else { Ok(()) }
    }
}

/// Its bytes in memory, which are more than those of its encoding.
pub(super) fn kv_bytes(kv: &KeyValue) -> usize {
    size_of::<KeyValue>() + kv.key.len() + kv.value.len()
}

/// Appends the wanted entries, and returns them. They keep the memory of no other entry, because
/// the budget counts only them.
fn add_page(
    answer: &mut RangeResponse,
    page: Vec<Entry>,
    wanted: impl Fn(&KeyValue) -> bool,
) -> &mut [KeyValue] {
    let before = answer.kvs.len();
    let offered = page.len();
    for kv in key_values(page) {
        match kv {
            Some(kv) if wanted(&kv) => answer.kvs.push(kv),
            Some(_) => {}
            None => answer.count -= 1,
        }
    }
    let added = &mut answer.kvs[before..];
    if added.len() < offered {
        for part in added.iter_mut().flat_map(|kv| [&mut kv.key, &mut kv.value]) {
            *part = Bytes::copy_from_slice(part);
        }
    }
    added
}

/// Reads one page, at `revision` unless the request names one.
async fn page(
    (context, pages): (&Context, &mut Pages),
    request: &RangeRequest,
    mut get: Get,
    revision: Revision,
) -> Result<Found> {
    get.revision.get_or_insert(revision);
    match context.page(pages, &get).await {
        Err(error) if COMPACTED.is(&error) && request.revision <= 0 => Err(OVERTAKEN.into()),
        page => page,
    }
}

impl RangeRequest {
    pub(super) fn filters(&self) -> bool {
        [self.min_mod_revision, self.max_mod_revision] != [0, 0]
            || [self.min_create_revision, self.max_create_revision] != [0, 0]
    }

    fn admits(&self, kv: &KeyValue) -> bool {
        let within = |value, min, max| min <= value && (max == 0 || value <= max);
        within(kv.mod_revision, self.min_mod_revision, self.max_mod_revision)
            && within(kv.create_revision, self.min_create_revision, self.max_create_revision)
    }

    fn cuts(&self, entries: usize) -> bool {
        self.limit > 0 && entries as i64 > self.limit
    }

    /// `sent` entries have left before those in the answer.
    fn arrange(&self, mut answer: RangeResponse, sent: usize) -> RangeResponse {
        answer.kvs.sort_unstable_by(|a, b| {
            let order = match self.sort_target {
                sort_target::VERSION => a.version.cmp(&b.version),
                sort_target::CREATE => a.create_revision.cmp(&b.create_revision),
                sort_target::MOD => a.mod_revision.cmp(&b.mod_revision),
                sort_target::VALUE => a.value.cmp(&b.value),
                _ => a.key.cmp(&b.key),
            };
            let descends = self.sort_order == sort_order::DESCEND;
            (if descends { order.reverse() } else { order }).then_with(|| a.key.cmp(&b.key))
        });
        answer.more = self.cuts(sent + answer.kvs.len());
        if answer.more {
            answer.kvs.truncate((self.limit as usize).saturating_sub(sent));
        }
        if self.keys_only {
            answer.kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        answer
    }
}

#[cfg(test)]
mod tests;
