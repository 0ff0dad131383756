//! Reads that servers filter and sort (Q14), with their canaries.

use super::*;

fn sorted(sort_by: SortBy, descending: bool) -> Filter {
    Filter { sort_by: Some(sort_by), descending, ..Filter::default() }
}

fn first(limit: u64) -> Get {
    Get { limit: Some(limit), ..Get::new(Range::ALL) }
}

fn pages_of(reply: Reply) -> Vec<Found> {
    let Ok(Answer::Batch(done)) = reply.answer else { panic!("{reply:?}") };
    let page = |outcome| if let Outcome::Get(page) = outcome { Some(page) } else { None };
    done.outcomes.into_iter().filter_map(page).collect()
}

fn keys(entries: &[Entry]) -> Vec<Key> {
    entries.iter().map(|entry| entry.key.clone()).collect()
}

/// What the filter should leave of all entries of a read.
fn model(mut entries: Vec<Entry>, filter: &Filter, limit: Option<u64>) -> Vec<Entry> {
    entries.retain(|it| {
        filter.created.contains(&it.created)
            && filter.changed.contains(&it.changed)
            && filter.version.contains(&it.version)
            && filter.fields.is_none_or(|fields| it.key.field_count() == fields as usize)
    });
    entries.sort_by_key(|it| {
        let number = match filter.sort_by {
            Some(SortBy::Created) => it.created as i64,
            Some(SortBy::Changed) => it.changed as i64,
            Some(SortBy::Version) => it.version as i64,
            None => 0,
        };
        if filter.descending { -number } else { number }
    });
    entries.truncate(limit.map_or(usize::MAX, |limit| limit as usize));
    entries
}

impl Server {
    /// Also checks that a query is answered, and gives the same as ordering.
    fn read(&mut self, client: u32, batch: Batch) -> Vec<Found> {
        let request = in_space(SpaceRequest::Batch(batch));
        let queried = self.query(client, &request).expect("a query can answer it");
        let ordered = self.execute(client, &request);
        assert_eq!(queried.answer, ordered.answer);
        pages_of(ordered)
    }

    fn page(&mut self, get: Get, filter: &Filter) -> Found {
        self.read(0, then(get.filtered(filter))).remove(0)
    }

    fn fill(&mut self, count: i64) {
        for some in Vec::from_iter(0..count).chunks(1000) {
            let put = |key: &i64| Put::new(key![*key], "").into();
            let then = some.iter().map(put).collect();
            self.run(Batch { then, ..Batch::default() }).answer.unwrap();
        }
    }
}

#[test]
fn q14_a_filter_gives_what_filtering_the_whole_read_gives() {
    let mut s = Server::at_level(4);
    let mut revisions = Vec::new();
    for step in 0..200i64 {
        let key = if step % 9 == 0 { key![step * 7 % 31, "more"] } else { key![step * 7 % 31] };
        let write = match step % 5 {
            0 => then(Delete::new(key)),
            1 => then(Put::new(key, "a")).then(Put::new(key![40 + step % 4], "tie")),
            _ => then(Put::new(key, "b")),
        };
        revisions.push(s.run(write).revision);
    }
    let bounds = [
        Filter::default(),
        Filter { created: 60..150, fields: Some(1), ..Filter::default() },
        Filter { changed: revisions[110]..revisions[190], version: 2..4, ..Filter::default() },
        Filter { version: 0..0, ..Filter::default() },
    ];
    let reads = [
        Get::new(Range::ALL),
        Get { backwards: true, resume: Some(key![25]), keys_only: true, ..Get::new(Range::ALL) },
        Get { revision: Some(revisions[120]), ..Get::new(Range::ALL) },
        Get::new(pattern![any, "more"]),
        Get::new(key![40]),
    ];
    let orders = [None, Some(SortBy::Created), Some(SortBy::Changed), Some(SortBy::Version)];
    let limits = [None, Some(0), Some(1), Some(5), Some(u64::MAX)];
    for (bounds, read, sort_by, descending, limit) in
        itertools::iproduct!(&bounds, &reads, orders, [false, true], limits)
    {
        let filter = Filter { sort_by, descending, ..bounds.clone() };
        let all = s.read(0, then(read.clone())).remove(0);
        let page = s.page(Get { limit, ..read.clone() }, &filter);
        assert_eq!(page.entries, model(all.entries, &filter, limit), "{read:?} {filter:?}");
        let rest = page.uncounted.map(|at| then(Get { resume: Some(at), ..read.clone() }));
        let uncounted = rest.map_or(0, |rest| s.read(0, rest)[0].count);
        assert_eq!(page.count + uncounted, all.count, "{read:?} {filter:?}");
    }
}

#[test]
fn q14_the_filters_of_a_request_share_one_bound_and_a_query_can_answer_them() {
    catches(&[FiltersWithoutBound], || {
        let mut s = Server::at_level(4);
        let (bound, newest) = (EXAMINED_BY_FILTERS as i64, sorted(SortBy::Created, true));
        s.fill(bound + 500);
        let read = first(1).filtered(&newest);
        let pages = s.read(0, then(read.clone()).then(read));
        assert_eq!(keys(&pages[0].entries), [key![bound - 1000]]);
        assert_eq!((&pages[0].next, pages[0].count), (&Some(key![bound]), bound as u64 + 500));
        assert_eq!(pages[1].next, Some(key![1]));
        let last = s.page(Get { resume: pages[0].next.clone(), ..first(1) }, &newest);
        assert_eq!((keys(&last.entries), last.next), (vec![key![bound]], None));
    });
}

#[test]
fn q14_a_page_ends_before_an_entry_that_does_not_fit() {
    catches(&[SkipsWhatDoesNotFit], || {
        let mut s = Server::at_level(4);
        (0..20).for_each(|key| _ = s.put(key, 60_000));
        let newest = sorted(SortBy::Changed, true);
        let page = s.page(first(10), &newest);
        assert_eq!(keys(&page.entries), [key![3], key![2], key![1], key![0]]);
        assert_eq!(page.next, Some(key![4]));
        let page = s.page(first(2), &newest);
        assert_eq!((keys(&page.entries), page.next), (vec![key![19], key![18]], None));
    });
}

#[test]
fn q14_entries_that_the_client_may_not_read_are_left_out_before_the_limit() {
    catches(&[SortsUnreadable], || {
        let mut s = Server::at_level(4);
        let content = Content { value: "private".into(), readers: Some(vec![2]), secret: true };
        s.run(then(Put { content: Some(content), ..Put::new(key![1], "") }));
        s.put(2, 1);
        let oldest = sorted(SortBy::Created, false);
        for (client, key) in [(1, key![2]), (2, key![1])] {
            let pages = s.read(client, then(first(1).filtered(&oldest)));
            assert_eq!(keys(&pages[0].entries), [key]);
        }
        let alone = SpaceRequest::Batch(then(Get::new(key![1]).filtered(&oldest)));
        let denied = Error::Denied { client: 1, action: Action::ReadEntry(key![1]) };
        assert_eq!(s.execute(1, &in_space(alone)).answer, Err(denied));
    });
}

#[test]
fn q14_a_filter_sees_the_writes_before_it_and_its_receipt_keeps_the_order() {
    let mut s = Server::at_level(4);
    [2, 0, 3].into_iter().for_each(|key| _ = s.put(key, 5000));
    let newest = first(3).filtered(&sorted(SortBy::Created, true));
    let reply = s.run(then(Put::new(key![1], "new")).then(newest));
    assert_eq!(s.recall(0, s.order), Some((reply.revision, reply.answer.clone())));
    assert_eq!(keys(&pages_of(reply)[0].entries), [key![1], key![3], key![0]]);
}

#[test]
fn q14_a_revision_that_cannot_be_read_is_refused() {
    let mut s = Server::at_level(4);
    let revisions = [1, 2, 3].map(|key| s.put(key, 1));
    s.ask(SpaceRequest::Forget(revisions[2])).answer.unwrap();
    for revision in [revisions[0], revisions[2] + 1, u64::MAX] {
        let get = Get { revision: Some(revision), ..first(1) };
        let refusal = s.run(then(get.clone())).answer.unwrap_err();
        assert_eq!(s.run(then(get.filtered(&Filter::default()))).answer, Err(refusal));
    }
}

#[test]
fn q14_an_early_or_damaged_filter_is_refused_as_a_key_with_too_many_fields() {
    let too_many = Err(Mistake::Fields(MAX_FIELDS as u64 + 1).into());
    let valid = first(1).filtered(&Filter::default());
    assert_eq!(Server::at_level(3).run(then(valid.clone())).answer, too_many);
    let padding = Key::new(valid.resume.as_ref().unwrap().fields().take(MAX_FIELDS));
    let damaged = Get { resume: Some(padding.with(b"\xff")), ..first(1) };
    for get in [damaged, valid.filtered(&Filter::default())] {
        assert_eq!(Server::at_level(4).run(then(get)).answer, too_many);
    }
}

#[test]
fn q14_the_estimate_counts_the_entries_beyond_the_limit() {
    let mut s = Server::at_level(4);
    s.fill(2000);
    let work = |get| s.service.work_of(ClientId(0), &in_space(SpaceRequest::Batch(then(get))));
    assert_eq!(work(first(1)), 0);
    assert!(work(first(1).filtered(&Filter::default())) >= 2000 * BYTES_PER_EXAMINED as u64);
}
