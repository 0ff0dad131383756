//! Reads without ordering. [`Server::exchange`] also compares every ordered read with its query.

use crate::support::*;

fn get_all() -> Vec<u8> {
    Get::new(Range::ALL).into_request().encode()
}

fn stale(server: &Server, read: StaleRead) -> Option<QueryReply> {
    let query = StaleQuery { space: DEFAULT_SPACE.into(), is_marked: false, read };
    server.query(1, &query.encode(), 0)
}

fn page_keys(result: Option<QueryReply>) -> Vec<Key> {
    let mut done = inner!(Answer::Batch, result.unwrap().reply.answer.unwrap());
    keys(&inner!(Outcome::Get, done.outcomes.remove(0)).entries)
}

#[test]
fn q4_writes_and_reads_of_a_leases_time_are_declined() {
    let server = Server::new();
    let hidden = Batch { otherwise: vec![put("a", "1").into()], ..Batch::default() };
    let show = SpaceRequest::ShowLease { number: LONG, keys: false };
    let list = SpaceRequest::Leases { after: None };
    for request in [then(hidden).into_request(), show.into_request(), list.into_request()] {
        assert_eq!(server.query(1, &request.encode(), 0), None, "{request:?}");
    }
    assert!(server.query(1, &get_all(), 0).is_some());
}

#[test]
fn q5_a_query_is_declined_if_a_lease_may_have_ended() {
    let answers = |server: &Server, idle_ms| server.query(1, &get_all(), idle_ms).is_some();
    assert!(answers(&Server::empty(Sizes::default()), 60_000));
    let mut server = Server::new();
    assert_eq!([answers(&server, 1000), answers(&server, 1001)], [true, false]);
    server.ok(1, lease(1, 5000));
    server.pass_ms(4500);
    assert_eq!([answers(&server, 499), answers(&server, 500)], [true, false]);
    server.service.advance(500_000);
    assert!(!answers(&server, 0), "only the next request ends the lease");
}

#[test]
fn q7_a_query_examines_no_more_than_one_read() {
    let mut server = Server::new();
    server.fill(0..EXAMINED_PER_READ, 0);
    let count = Get { limit: Some(0), ..Get::new(pattern![any, 7]) };
    let reads = |times| all(vec![count.clone(); times]).into_request().encode();
    assert!(server.query(1, &reads(1), 0).is_some());
    assert_eq!(server.query(1, &reads(2), 0), None);
}

#[test]
fn q8_a_page_is_of_its_space_and_revision_or_is_declined() {
    let mut server = Server::new();
    server.fill(0..10, 1);
    let first = server.query(1, &get_all(), 0).unwrap();
    let (of, at) = (first.space.unwrap(), first.reply.revision);
    let page = |revision, backwards, (from, until)| StaleRead::Page {
        of,
        get: Get { revision, backwards, resume: Some(nth(from)), ..Get::new(Range::ALL) },
        until: Some(nth(until)),
    };
    let before = stale(&server, page(Some(at), false, (3, 6)));
    server.ok(1, Delete::new(Range::ALL));
    assert_eq!(stale(&server, page(Some(at), false, (3, 6))), before);
    assert_eq!(page_keys(before), [3, 4, 5].map(nth));
    assert_eq!(page_keys(stale(&server, page(Some(at), true, (6, 3)))), [6, 5, 4].map(nth));
    assert_eq!(page_keys(stale(&server, page(Some(at), false, (6, 3)))), []);
    assert_eq!(stale(&server, page(Some(at + 9), false, (3, 6))), None);
    assert_eq!(stale(&server, page(None, false, (3, 6))), None);

    server.ok(0, SpaceRequest::Delete);
    server.ok(0, SpaceRequest::Create(open()));
    server.fill(0..10, 1);
    assert_eq!(stale(&server, page(Some(at), false, (3, 6))), None);
}

#[test]
fn q8_boundaries_are_every_nth_key_in_the_direction_of_the_read() {
    let mut server = Server::new();
    server.fill(0..3000, 1);
    let boundaries = |backwards, from, every| {
        let resume = Some(nth(from));
        let get = Get { revision: Some(1), backwards, resume, ..Get::new(Range::ALL) };
        page_keys(stale(&server, StaleRead::Boundaries { get, every }))
    };
    assert_eq!(boundaries(false, 500, 1000), [1500, 2500].map(nth));
    assert_eq!(boundaries(true, 2000, 1000), [1000, 0].map(nth));
    assert_eq!(boundaries(false, 0, 0).len(), MAX_BOUNDARIES);
}
