//! Spaces, their rights and their quotas.

use coordination::SpaceRequest::{Change, Create, End, Forget, Keep, Show};

use crate::support::*;

#[test]
fn client_0_creates_spaces_and_says_who_else_may() {
    let mut s = Server::new();
    let private = SpaceOptions::open_to(Who::only([1]));
    let create = || to("billing", Create(private.clone()));
    let allow = |creators| Request::Settings(Some(Settings { creators, max_entry_bytes: 2000 }));
    s.denied(1, create(), Action::Create);
    s.denied(1, allow(Who::All), Action::Configure);
    s.ok(0, allow(Who::only([1])));
    s.ok(1, create());
    assert_eq!(s.refused(1, create()), Error::Exists(Taken::Space("billing".into())));
    for (client, names) in [(1, &["billing", "default", "etcd"][..]), (2, &["default", "etcd"])] {
        let answer = s.ok(client, Request::Spaces { after: None });
        let Answer::Spaces { spaces, more: false } = answer else { panic!("{answer:?}") };
        assert_eq!(Vec::from_iter(spaces.into_iter().map(|space| space.name)), names);
    }
    s.ok(0, allow(Who::NOBODY));
    s.denied(1, to("billing", Change(SpaceOptions { bytes: 1 << 30, ..open() })), Action::Create);
    s.ok(1, to("billing", SpaceRequest::Delete));
    assert_eq!(s.refused(1, to("billing", Show)), Error::NoSpace("billing".into()));
}

#[test]
fn no_right_implies_another() {
    let [read, add, take, administer] = [1, 2, 3, 4].map(|client| Who::only([client]));
    let options = SpaceOptions { read, add, take, administer, ..open() };
    let mut s = Server::with(options.clone());
    for (allowed, request, action) in [
        (2, put("a", "x").into_request(), Action::Add),
        (1, Get::new(Range::ALL).into_request(), Action::Read),
        (1, value_is("a", "x").into_request(), Action::Read),
        (1, changes(0).into_request(), Action::Read),
        (1, watch(1, Range::ALL, None).into_request(), Action::Read),
        (3, put("a", "y").into_request(), Action::Take),
        (3, delete("a").into_request(), Action::Take),
        (2, Keep(LONG).into_request(), Action::Add),
        (3, End(LONG).into_request(), Action::Take),
        (4, Change(options).into_request(), Action::Administer),
        (4, SpaceRequest::Delete.into_request(), Action::Administer),
    ] {
        for other in (1..=4).filter(|&client| client != allowed) {
            s.denied(other, request.clone(), action.clone());
        }
        s.denied(5, request.clone(), Action::Use);
        assert_eq!(s.ask(5, request.clone()).revision, 0);
        s.ok(allowed, request);
    }
}

#[test]
fn no_request_shows_a_value_to_a_client_that_is_not_its_reader() {
    let mut s = Server::with(SpaceOptions { read: Who::only([1, 2, 3]), ..open() });
    s.ok(3, watch(2, Range::ALL, None));
    s.ok(3, take("a", LONG));
    s.ok(1, put_for("a", &[2, 4], false));
    assert_eq!(s.get(2, Get::new(key!["a"])).entries[0].value, "private");
    s.denied(4, Get::new(key!["a"]), Action::Read);
    s.denied(3, value_is("a", "private"), Action::ReadEntry(key!["a"]));
    assert!(s.passes(3, Test::exists(key!["a"])), "or two clients could hold one lock");
    for request in [
        Put { content: None, ..put("a", "") }.into_request(),
        Get::new(key!["a"]).into_request(),
        Get::new(Range::ALL).into_request(),
        Put { old: true, ..put("a", "") }.into_request(),
        Delete { old: true, ..Delete::new(Range::ALL) }.into_request(),
        put("a", "mine").into_request(),
        Get { revision: Some(2), ..Get::new(Range::ALL) }.into_request(),
        changes(0).into_request(),
        Request::Collect { run: RUN, after: 0 },
    ] {
        let seen = [s.ask(3, request.clone()).encode(), s.service.news_preview(ClientId(3))];
        assert!(!String::from_utf8_lossy(&seen.concat()).contains("private"), "{request:?}");
    }
    assert!(!s.service.order_is_public());
}

#[test]
fn no_test_compares_a_secret() {
    let mut s = Server::new();
    s.ok(1, put_for("a", &[], true));
    s.denied(1, value_is("a", "private"), Action::CompareSecret(key!["a"]));
}

#[test]
fn owner_only_leaves_entries_and_leases_to_owners_and_administrators() {
    let mut s = Server::with(SpaceOptions { owner_only: true, ..open() });
    s.ok(1, lease(1, 10));
    s.ok(1, put("a", "").leased(1));
    s.ok(2, put("b", ""));
    s.denied(2, put("a", ""), Action::TakeFrom(1));
    s.denied(2, delete("a"), Action::TakeFrom(1));
    s.denied(2, End(1), Action::TakeFrom(1));
    s.denied(2, Forget(2), Action::Administer);
    s.ok(2, Delete::new(Range::ALL));
    assert_eq!(s.keys(), [key!["a"]]);
    s.ok(0, delete("a"));
}

/// An entry that takes 100 bytes of its space.
fn hundred(name: &str) -> Put {
    put(name, &"x".repeat(100 - ENTRY_COST_BYTES as usize - key![name].as_bytes().len()))
}

#[test]
fn a_client_may_fill_an_eighth_of_a_space_but_all_of_the_space_etcd() {
    let mut s = Server::with(SpaceOptions { bytes: 800, ..open() });
    for client in 1..=8 {
        s.ok(client, hundred(&client.to_string()));
        assert_eq!(s.refused(client, put("more", "")), full(Capacity::Share, 100));
    }
    assert_eq!(s.refused(9, put("more", "")), full(Capacity::Space, 800));
    assert_eq!(s.refused(1, hundred("2")), full(Capacity::Share, 100));
    s.ok(0, Change(SpaceOptions { bytes: 8, ..open() }));
    s.ok(1, put("1", "smaller"));
    let etcd = inner!(Answer::Space, s.ok(1, to(ETCD_SPACE, Show))).options;
    assert!(etcd.bytes == 64 << 20 && etcd.share() >= etcd.bytes);
}

#[test]
fn an_uncollected_entry_keeps_its_room() {
    let mut s = Server::with(SpaceOptions { bytes: 800, ..open() });
    s.ok(2, take("a", LONG));
    s.ok(1, hundred("a"));
    assert_eq!(s.refused(1, hundred("b")), full(Capacity::Share, 100));
    s.ok(2, cancel(1, false));
    s.ok(1, hundred("b"));
}

#[test]
fn drop_oldest_pushes_out_own_entries_first_and_never_leased_ones() {
    let options = SpaceOptions { bytes: 300, per_client: Some(200), drop_oldest: true, ..open() };
    let mut s = Server::with(options);
    s.ok(2, hundred("z"));
    s.ok(1, all([hundred("a").leased(LONG), hundred("b")]));
    s.ok(1, hundred("c").leased(LONG));
    assert_eq!(s.keys(), [key!["a"], key!["c"], key!["z"]]);
    s.ok(3, hundred("d").leased(LONG));
    assert_eq!(s.keys(), [key!["a"], key!["c"], key!["d"]]);
    assert_eq!(s.refused(4, hundred("e")), full(Capacity::Space, 300));
}

#[test]
fn rights_are_checked_again_for_waits_and_watches() {
    let mut s = Server::new();
    s.ok(2, take("a", LONG));
    s.ok(3, watch(1, Range::ALL, None));
    s.ok(0, Change(SpaceOptions { take: Who::NOBODY, read: Who::only([1, 2]), ..open() }));
    let changed = s.order;
    s.ok(1, put("a", ""));
    assert_eq!(s.news(3), changed, "it learns of its lost right, and of nothing later");
    let denied = |client, action| Error::Denied { client, action };
    assert_eq!(s.collect(2, 0).grants[0].outcome, Err(denied(2, Action::Take)));
    assert_eq!(s.collect(3, 0).updates[0].changes, Err(denied(3, Action::Read)));
    assert!(s.entry("a").is_some());
}

#[test]
fn a_waiter_cannot_use_the_right_of_the_one_before_it_to_compare_a_value() {
    let mut s = Server::new();
    for client in [2, 3] {
        s.ok(client, wait(1, LONG, when(value_is("a", "private"))));
    }
    s.ok(1, put_for("a", &[2], false));
    assert_eq!([2, 3].map(|client| s.collect(client, 0).grants[0].outcome.is_ok()), [true, false]);
}
