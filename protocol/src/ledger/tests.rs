//! Tests of C2, K5 and the kept replies.

use std::ops::RangeInclusive;

use super::*;

fn id(client: u32, session: u64, count: u64) -> OrderId {
    OrderId { client: ClientId(client), session, count }
}

fn deliver(ledger: &mut Ledger, id: OrderId) -> Option<u64> {
    ledger.deliver(id, Micros(0)).map(|(order, _)| order.0)
}

#[test]
fn c2_delivers_exactly_the_next_and_numbers_densely() {
    let mut ledger = Ledger::new(2);
    assert_eq!(deliver(&mut ledger, id(0, 5, 2)), None, "too early");
    assert_eq!(deliver(&mut ledger, id(0, 5, 1)), Some(1));
    assert_eq!(deliver(&mut ledger, id(0, 5, 1)), None, "a repeat");
    assert_eq!(deliver(&mut ledger, id(1, 1, 1)), Some(2));
    assert_eq!(deliver(&mut ledger, id(0, 5, 2)), Some(3), "the early one, proposed again");
    assert_eq!(deliver(&mut ledger, id(0, 9, 2)), None, "a later session begins at 1");
    assert_eq!(deliver(&mut ledger, id(0, 9, 1)), Some(4));
    assert_eq!(deliver(&mut ledger, id(0, 5, 3)), None, "an older session");
    assert_eq!(deliver(&mut ledger, id(MAX_CLIENTS as u32, 1, 1)), None, "no such client");
    assert_eq!(ledger.skipped(), 5);
}

#[test]
fn k5_the_table_grows_by_deliveries_alone() {
    let entries = |ledger: &mut Ledger| Vec::from_iter(ledger.parts().iter().map(|p| p.entry()));
    let (mut replayed, mut restored) = (Ledger::new(3), Ledger::new(3));
    for client in [3, 300, 5, MAX_CLIENTS as u32 - 1] {
        let before = entries(&mut restored);
        assert_eq!(restored.deliver(id(client, 1, 2), Micros(0)), None);
        assert_eq!(entries(&mut restored), before);
        answer(&mut replayed, client, 1..=1, 8);
        answer(&mut restored, client, 1..=1, 8);
        let counters = (restored.delivered(), restored.time(), restored.skipped());
        restored = Ledger::restore(3, counters, &restored.parts()).unwrap();
    }
    assert_eq!(entries(&mut restored), entries(&mut replayed));
}

#[test]
fn c2_time_never_goes_back() {
    let mut ledger = Ledger::new(1);
    let mut time = |count, at| ledger.deliver(id(0, 1, count), Micros(at)).unwrap().1.0;
    assert_eq!((time(1, 50), time(2, 40), time(3, 60)), (50, 50, 60));
}

/// Has this many requests of a client delivered and answered with this many bytes each.
fn answer(ledger: &mut Ledger, client: u32, counts: RangeInclusive<u64>, bytes: usize) {
    for count in counts {
        ledger.deliver(id(client, 1, count), Micros(0)).unwrap();
        ledger.keep(ClientId(client), Digest::default(), vec![0; bytes].into());
    }
}

/// Of how many replies the bytes are kept, and how many bytes of large ones those are.
fn kept(ledger: &Ledger, client: usize) -> (usize, usize) {
    let entry = &ledger.clients[client].own;
    let large = entry.replies.iter().map(KeptReply::large).sum();
    assert_eq!(entry.large, large);
    assert_eq!(ledger.large, ledger.clients.iter().map(Client::large).sum::<usize>());
    (entry.replies.iter().filter(|reply| reply.body.is_some()).count(), large)
}

#[test]
fn small_replies_are_kept_by_their_number_and_large_ones_while_there_is_room() {
    const MIB: usize = 1 << 20;
    const ALL: u64 = (KEPT_REPLY_TOTAL_BYTES / MIB) as u64;
    let mut ledger = Ledger::new(3);
    answer(&mut ledger, 0, 1..=KEPT_REPLIES as u64 + 9, SMALL_REPLY_BYTES);
    assert_eq!(kept(&ledger, 0), (KEPT_REPLIES, 0));
    assert_eq!(ledger.reply(id(0, 1, 9)), None);
    assert!(ledger.reply(id(0, 1, 10)).unwrap().body.is_some());
    assert_eq!(ledger.reply(id(0, 2, 10)), None, "another session");
    // One client has all the room that there is; others take it away, but not its share.
    answer(&mut ledger, 1, 1..=1, 100);
    answer(&mut ledger, 1, 2..=ALL + 6, MIB);
    assert_eq!(kept(&ledger, 1), (ALL as usize + 1, KEPT_REPLY_TOTAL_BYTES));
    assert!(ledger.reply(id(1, 1, 1)).unwrap().body.is_some(), "a small one takes no room");
    let gone = ledger.reply(id(1, 1, 2)).unwrap();
    assert!(gone.body.is_none(), "its bytes went, its digest stays");
    answer(&mut ledger, 2, 1..=ALL, MIB);
    let halves = [1, 2].map(|client| kept(&ledger, client).1);
    assert_eq!(halves, [KEPT_REPLY_TOTAL_BYTES / 2; 2]);
    answer(&mut ledger, 0, KEPT_REPLIES as u64 + 10..=KEPT_REPLIES as u64 + 10, 40 * MIB);
    assert_eq!(kept(&ledger, 0).1, 40 * MIB, "the newest is kept in any case");
    assert_eq!([1, 2].map(|client| kept(&ledger, client).1), [MIB; 2]);
    // A new session lets all of the last go.
    ledger.deliver(id(0, 2, 1), Micros(0)).unwrap();
    assert_eq!(kept(&ledger, 0), (0, 0));
}

#[test]
fn a_table_comes_back_from_its_parts_and_only_what_changed_is_made_anew() {
    let clients = 2 * CLIENTS_PER_PART as u32 + 3;
    let mut ledger = Ledger::new(clients);
    let act = |ledger: &mut Ledger, client: u32, count: u64| {
        ledger.deliver(id(client, 4, count), Micros(count)).unwrap();
        let body: Bytes = vec![count as u8; 8000].into();
        ledger.keep(ClientId(client), Digest::of(&[&body]), body);
    };
    (1..=KEPT_REPLIES as u64 + 3).for_each(|count| act(&mut ledger, 1, count));
    act(&mut ledger, clients - 1, 1);
    let before = ledger.parts();
    let counters = (ledger.delivered(), ledger.time(), ledger.skipped());
    let verified: Vec<_> = before
        .iter()
        .map(|part| {
            let bytes = part.read_at(0, usize::MAX).into();
            let cluster = ClusterId([0; 32]);
            Arc::new(Part::verified(part.entry(), bytes, &cluster).unwrap())
        })
        .collect();
    let mut back = Ledger::restore(clients, counters, &verified).unwrap();
    for ledger in [&mut ledger, &mut back] {
        act(ledger, 1, KEPT_REPLIES as u64 + 4);
    }
    let entries = |parts: &[Arc<Part>]| parts.iter().map(|p| p.entry()).collect::<Vec<_>>();
    let after = ledger.parts();
    assert_eq!(entries(&after), entries(&back.parts()));
    assert!(!Arc::ptr_eq(&before[0], &after[0]) && Arc::ptr_eq(&before[1], &after[1]));
    assert!(Ledger::restore(clients + 1, counters, &before).is_err());
    assert!(Ledger::restore(clients, counters, &before[1..]).is_err());
}

#[test]
fn s16_forgetting_spares_later_replies_and_those_of_lanes() {
    let (mut ledger, lane) = (Ledger::new(2), FIRST_LANE + 1);
    ledger.shares_keys = true;
    let open = Control { token: [7; 16], window: 4 }.encode();
    ledger.deliver_control((id(1, lane, 1), &open), Micros(0), &ClusterId([9; 32])).unwrap();
    let requests = [id(0, 1, 1), id(1, lane, 2), id(0, 1, 2), id(1, lane, 3)];
    for (request, bytes) in requests.into_iter().zip([SMALL_REPLY_BYTES + 1, open.len(), 8, 8]) {
        deliver(&mut ledger, request).unwrap();
        ledger.keep_for(ledger.sender(request), Digest::default(), vec![1; bytes].into());
    }
    ledger.parts();
    ledger.forget_replies(OrderNumber(2));
    ledger.check_invariants();
    let has_bytes = |request| ledger.reply(request).unwrap().body.is_some();
    assert_eq!(requests.map(has_bytes), [false, false, true, true]);
    assert!(has_bytes(id(1, lane, 1)));
}
