//! N6: the pages of a feed.

use protocol::application::Polled;

use crate::encryption::{SAFE, at_level, enveloped};
use crate::support::*;

/// The first level that has feeds.
const FEED_LEVEL: u32 = 3;

/// Waits for the next change of the keys `a` and `c`.
fn next_poll(server: &mut Server) -> FeedPoll {
    poll_of(inner!(Answer::Space, server.ok(0, SpaceRequest::Show)))
}

fn poll_of(info: SpaceInfo) -> FeedPoll {
    FeedPoll {
        space: info.name,
        space_id: info.id,
        is_marked: false,
        ranges: vec![key!["a"].into(), key!["c"].into()],
        old: false,
        from: Position::after(info.revision),
        until: info.revision,
        waits: true,
    }
}

fn ask(server: &Server, poll: &FeedPoll) -> Polled {
    server.service.poll(ClientId(1), &poll.encode())
}

fn page(server: &Server, poll: &FeedPoll) -> Option<Changes> {
    match ask(server, poll) {
        Polled::Ready { bytes, .. } => Some(FeedPage::decode(&bytes).unwrap().changes),
        Polled::NotYet => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn n6_pages_have_each_event_once_and_are_the_same_on_a_server_that_is_ahead() {
    for seed in 0..20 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut server = Server::sized(Sizes { page_bytes: 20, ..Sizes::default() });
        server.service.raise_level(FEED_LEVEL, DEFAULT_CAPACITY).unwrap();
        let mut poll = next_poll(&mut server);
        let mut expected = Vec::new();
        let mut pages = Vec::new();
        for round in (0..100).rev() {
            let names = ["a", "b", "c"].into_iter().filter(|_| random.random_bool(0.3));
            let names = Vec::from_iter(names);
            server.run(0, all(names.iter().map(|name| put(name, "a value"))));
            let revision = server.revision();
            let wanted = names.into_iter().filter(|name| *name != "b");
            expected.extend(wanted.map(|name| (revision, key![name])));
            if round > 0 && random.random() {
                continue;
            }
            poll.until = random.random_range(poll.until..=revision);
            poll.waits = random.random();
            while let Some(page) = page(&server, &poll) {
                pages.push((poll.clone(), page.clone()));
                poll.from = page.next;
                poll.until = poll.until.max(page.complete() + u64::from(page.more));
                poll.waits = true;
            }
        }
        let events = Vec::from_iter(pages.iter().flat_map(|(_, page)| &page.events));
        assert!(events.iter().all(|event| event.old.is_none()));
        assert!(events.iter().map(|event| (event.at.revision, event.key.clone())).eq(expected));
        server.restart();
        for (poll, earlier) in pages {
            assert_eq!(page(&server, &poll), Some(earlier));
        }
    }
}

#[test]
fn n6_a_quiet_feed_gets_a_page_after_many_changes_or_bytes_and_sooner_in_a_short_history() {
    let writes_until_page = |value_bytes: usize, compaction| {
        let mut server = at_level(FEED_LEVEL);
        server.execute(0, &limits(None, compaction).encode()).answer.unwrap();
        let poll = next_poll(&mut server);
        (1..100).find(|number| {
            server.fill([*number], value_bytes);
            page(&server, &poll).is_some()
        })
    };
    assert_eq!(writes_until_page(1, Compaction::Manual), Some(FEED_LAG_CHANGES as usize));
    assert!(writes_until_page(32 << 10, Compaction::Manual).unwrap() <= 8);
    assert_eq!(writes_until_page(1, Compaction::Revisions(10)), Some(1));
}

#[test]
fn n6_a_server_vouches_only_for_history_that_it_has_and_the_client_may_read() {
    let mut server = at_level(FEED_LEVEL - 1);
    let poll = next_poll(&mut server);
    assert_eq!(ask(&server, &poll), Polled::Declined);
    server.service.raise_level(FEED_LEVEL, DEFAULT_CAPACITY).unwrap();
    let ahead = FeedPoll { until: poll.until + 1, waits: false, ..poll.clone() };
    assert_eq!(ask(&server, &ahead), Polled::NotYet);
    assert_eq!(ask(&server, &FeedPoll { space_id: 99, ..ahead }), Polled::Declined);
    server.run(0, then(put_for("a", &[2], false)));
    server.run(0, then(put("b", "")));
    assert_eq!(ask(&server, &poll), Polled::NotYet);
    let later = next_poll(&mut server);
    server.ok(0, SpaceRequest::Forget(later.until));
    assert_eq!([ask(&server, &poll), ask(&server, &later)], [Polled::Declined, Polled::NotYet]);
    server.ok(0, SpaceRequest::Change(SpaceOptions { read: Who::NOBODY, ..open() }));
    assert_eq!(ask(&server, &later), Polled::Declined);
}

#[test]
fn a4_a_poll_is_declined_once_the_policy_has_changed() {
    let mut server = at_level(FEED_LEVEL);
    let guard = Guard::new(Stamp::of(&[]), None);
    let create = to(SAFE, SpaceRequest::Create(open())).encode();
    server.execute(0, &enveloped(&Guard::default(), &create)).answer.unwrap();
    let shown = server.execute(0, &enveloped(&guard, &to(SAFE, SpaceRequest::Show).encode()));
    let poll = poll_of(inner!(Answer::Space, shown.answer.unwrap()));
    assert_eq!(ask(&server, &poll), Polled::Declined, "it names no key");
    let stamped = enveloped(&guard, &poll.encode());
    assert_eq!(server.service.poll(ClientId(1), &stamped), Polled::NotYet);
    let policy = LargeRequest::Policy(SAFE.into(), vec![0; ENCRYPTION_BYTES].into());
    server.execute(0, &enveloped(&guard, &policy.encode())).answer.unwrap();
    assert_eq!(server.service.poll(ClientId(1), &stamped), Polled::Declined);
}
