//! The first page of a range goes in, and etcd's answer comes out: whole, filtered and sorted.

use bytes::Bytes;
use coordination_client::{Batch, Entry, Found, Get, Outcome, Revision};
use tonic::Status;

use super::check::{self, Writes};
use crate::errors::{COMPACTED, OVERTAKEN, Result, UNEXPECTED};
use crate::front::Front;
use crate::keys::key_value;
use crate::limits::MAX_READ_BYTES;
use crate::messages::{KeyValue, RangeRequest, RangeResponse, sort_order, sort_target};

/// Reads the further pages for one request.
pub(super) struct Reader<'a> {
    front: &'a Front,
    /// At most [`MAX_READ_BYTES`] and one page.
    bytes: usize,
}

impl Reader<'_> {
    pub(super) fn new(front: &Front) -> Reader<'_> {
        Reader { front, bytes: 0 }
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
        self.append(request, first.entries, &mut answer);
        if first.next.is_some() && !request.is_satisfied(&answer) {
            let rest = Get { resume: first.next, ..check::range(request)? };
            if let Some(written) = written.filter(|_| rest.revision.is_none()) {
                let unlimited = RangeRequest { limit: 0, ..request.clone() };
                for (revision, is_new) in [(revision - 1, false), (revision, true)] {
                    let (rest, mut all) = (Get { limit: None, ..rest.clone() }, Default::default());
                    Box::pin(self.read(&unlimited, rest, revision, &mut all)).await?;
                    all.kvs.retain(|kv| written.contains(&kv.key) == is_new);
                    answer.kvs.append(&mut all.kvs);
                }
            } else {
                Box::pin(self.read(request, rest, revision, &mut answer)).await?;
            }
        }
        request.arrange(&mut answer);
        Ok(answer)
    }

    async fn read(
        &mut self,
        request: &RangeRequest,
        mut rest: Get,
        revision: Revision,
        answer: &mut RangeResponse,
    ) -> Result<()> {
        rest.revision.get_or_insert(revision);
        while rest.resume.is_some() && !request.is_satisfied(answer) {
            if self.bytes > MAX_READ_BYTES {
                let why = format!("the answer exceeds {MAX_READ_BYTES} bytes; ask for fewer keys");
                return Err(Status::resource_exhausted(why));
            }
            let page = match self.front.single(Batch::default().then(rest.clone())).await {
                Ok((_, Outcome::Get(page))) => page,
                Ok(_) => Err(UNEXPECTED)?,
                Err(error) if COMPACTED.is(&error) && request.revision <= 0 => Err(OVERTAKEN)?,
                Err(error) => return Err(error),
            };
            self.append(request, page.entries, answer);
            rest.resume = page.next;
        }
        Ok(())
    }

    fn append(&mut self, request: &RangeRequest, page: Vec<Entry>, answer: &mut RangeResponse) {
        for entry in page {
            match key_value(entry) {
                Some(kv) if request.admits(&kv) => {
                    self.bytes += size_of::<KeyValue>() + kv.key.len() + kv.value.len();
                    answer.kvs.push(kv);
                }
                Some(_) => {}
                None => answer.count -= 1,
            }
        }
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

    fn cuts(&self, answer: &RangeResponse) -> bool {
        self.limit > 0 && answer.kvs.len() as i64 > self.limit
    }

    /// Whether further pages would not change the answer.
    fn is_satisfied(&self, answer: &RangeResponse) -> bool {
        self.count_only || (self.sort_target == sort_target::KEY && self.cuts(answer))
    }

    fn arrange(&self, answer: &mut RangeResponse) {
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
        answer.more = self.cuts(answer);
        if answer.more {
            answer.kvs.truncate(self.limit as usize);
        }
        if self.keys_only {
            answer.kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
    }
}
