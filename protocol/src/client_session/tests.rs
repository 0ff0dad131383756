use shared_registers::crypto::Secret;
use shared_registers::order;

use super::entry::MAX_DOUBLINGS;
use super::*;
use crate::ignored::Ignored;

mod expiry;
mod lost;
mod once;
mod outcomes;
mod renewal;
mod room;
mod slow_link;
mod telling;
mod together;

const CLUSTER: ClusterId = ClusterId([9; 32]);
const RESEND: Micros = Micros::from_ms(300);
const FETCH: Micros = Micros::from_ms(20);
const SESSION: u64 = 1000;
const LEAP: u32 = 6;

/// A session with scripted servers.
struct Story {
    session: ClientSession,
    now: Micros,
    out: Vec<Output>,
}

fn key(server: usize) -> MacKey {
    Secret::new([server as u8; 32]).mac_key()
}

fn signing_key() -> SigningKey {
    SigningKey::new(&Secret::new([77; 32]))
}

fn unconnected(f: usize, max_in_flight: usize) -> Story {
    telling(f, max_in_flight, Micros(u64::MAX))
}

/// One that tells others of its requests about so often (P7).
fn telling(f: usize, max_in_flight: usize, note_every: Micros) -> Story {
    let n = 2 * f + 1;
    let session = ClientSession::new(SessionConfig {
        client: ClientId(7),
        n,
        f,
        cluster: CLUSTER,
        order_keys: (0..n).map(key).collect(),
        signing: signing_key(),
        signs: false,
        session: SESSION,
        leap: LEAP,
        resend: RESEND,
        fetch: FETCH,
        note_every,
        rate: 0,
        max_in_flight,
        max_payload_bytes: 100,
    });
    Story { session, now: Micros(5), out: Vec::new() }
}

fn story(f: usize) -> Story {
    let mut story = unconnected(f, 8);
    for server in 0..2 * f + 1 {
        story.step(Input::Connected(ServerId(server as u16)));
    }
    story
}

fn reply(count: u64, order: u64, bytes: &[u8], body: Body) -> Reply {
    let (digest, term) = (Digest::of(&[bytes]), Term(0));
    Reply { session: SESSION, count, order: OrderNumber(order), digest, term, body }
}

fn here(bytes: &[u8]) -> Body {
    Body::Here(bytes.to_vec().into())
}

impl Story {
    fn step(&mut self, input: Input) {
        self.session.step(self.now, input, &mut self.out);
    }

    fn broadcast(&mut self, ticket: u64) {
        let payload = vec![ticket as u8; 3];
        self.step(Input::Broadcast { ticket: Ticket(ticket), payload });
    }

    fn say(&mut self, server: u16, message: ToClient) {
        self.step(Input::FromServer(ServerId(server), message));
    }

    fn reply(&mut self, server: u16, reply: Reply) {
        self.say(server, ToClient::Reply(reply));
    }

    fn wait(&mut self, time: Micros) {
        self.now = self.now.plus(time);
        self.step(Input::Tick);
    }

    /// What was ignored of those servers of which there is any.
    fn ignored<T: Default + PartialEq>(&self, what: fn(Ignored) -> T) -> Vec<T> {
        let all = ServerId::all(self.session.config.n).map(|id| what(self.session.ignored(id)));
        all.filter(|ignored| *ignored != T::default()).collect()
    }

    /// The destination and id of each request sent since the last call. Fetches are omitted.
    fn sent(&mut self) -> Vec<(u16, u64, u64)> {
        let mut sent = Vec::new();
        self.out.retain(|output| match output {
            Output::Send(to, ToServer::Order(order)) => {
                sent.push((to.0, order.id.session, order.id.count));
                false
            }
            _ => true,
        });
        sent
    }

    /// Servers asked for bytes since the last look.
    fn fetched(&mut self) -> Vec<u16> {
        let mut fetched = Vec::new();
        self.out.retain(|output| match output {
            Output::Send(to, ToServer::FetchReply { .. }) => {
                fetched.push(to.0);
                false
            }
            _ => true,
        });
        fetched
    }

    /// Answers since the last look: ticket, order number, reply.
    fn done(&mut self) -> Vec<(u64, u64, Option<Vec<u8>>)> {
        let mut done = Vec::new();
        self.out.retain(|output| match output {
            Output::Done { ticket, order, reply, .. } => {
                done.push((ticket.0, order.0, reply.clone()));
                false
            }
            _ => true,
        });
        done
    }

    fn failed(&mut self) -> Vec<(u64, Failure)> {
        let mut failed = Vec::new();
        self.out.retain(|output| match output {
            Output::Failed { ticket, why } => {
                failed.push((ticket.0, *why));
                false
            }
            _ => true,
        });
        failed
    }
}

#[test]
fn an_order_goes_to_the_sequencer_alone_with_a_mac_for_every_host() {
    let mut story = story(1);
    story.broadcast(1);
    let Some(Output::Send(ServerId(0), ToServer::Order(sent))) = story.out.first().cloned() else {
        panic!("no order: {:?}", story.out);
    };
    assert_eq!(story.sent(), [(0, SESSION, 1)]);
    let digest = order::digest(&CLUSTER, sent.id, &sent.payload);
    assert_eq!((sent.id.client, sent.payload), (ClientId(7), vec![1; 3]));
    for server in 0..3 {
        assert_eq!(order::mac(&key(server), &digest).0, *sent.macs[server]);
    }
}

#[test]
fn f_plus_one_equal_replies_are_believed_and_f_never() {
    for f in [1, 2] {
        let mut story = story(f);
        story.broadcast(1);
        // P5: the liars agree among each other, and repeat themselves.
        for _ in 0..3 {
            for liar in 0..f as u16 {
                story.reply(liar, reply(1, 66, b"lie", here(b"lie")));
            }
        }
        assert_eq!(story.done(), []);
        for honest in f as u16..2 * f as u16 {
            story.reply(honest, reply(1, 4, b"yes", Body::Elsewhere));
            assert_eq!(story.done(), []);
        }
        story.reply(2 * f as u16, reply(1, 4, b"yes", here(b"yes")));
        assert_eq!(story.done(), [(1, 4, Some(b"yes".to_vec()))]);
        assert_eq!(story.ignored(|i| (i.stray, i.wrong)), vec![(2, 1); f]);
    }
}

#[test]
fn order_and_digest_must_both_be_equal() {
    for (order, bytes) in [(5, b"yes"), (4, b"no!")] {
        let mut story = story(1);
        story.broadcast(1);
        story.reply(0, reply(1, 4, b"yes", here(b"yes")));
        story.reply(1, reply(1, order, bytes, here(bytes)));
        assert_eq!(story.done(), []);
    }
}

#[test]
fn a_server_that_votes_twice_counts_once_and_its_first_word_stands() {
    let mut story = story(1);
    story.broadcast(1);
    story.reply(1, reply(1, 9, b"lie", Body::Elsewhere));
    story.reply(0, reply(1, 4, b"yes", here(b"yes")));
    story.reply(1, reply(1, 4, b"yes", Body::Elsewhere));
    assert_eq!(story.done(), []);
    assert_eq!(story.ignored(|i| i.wrong), [1]);
    story.reply(2, reply(1, 4, b"yes", Body::Elsewhere));
    assert_eq!(story.done(), [(1, 4, Some(b"yes".to_vec()))]);
}

#[test]
fn replies_count_for_exactly_the_order_that_they_name() {
    let mut story = story(1);
    story.broadcast(1);
    for server in 0..3 {
        let other_session = Reply { session: SESSION + 1, ..reply(1, 4, b"yes", here(b"yes")) };
        story.reply(server, other_session);
        story.reply(server, reply(2, 4, b"yes", here(b"yes")));
        story.say(server, ToClient::TooOld { from: OrderNumber(1), first: OrderNumber(2) });
    }
    assert_eq!(story.done(), []);
    // The other session may be that of another process with this key.
    assert_eq!(story.ignored(|i| i.stray), [1; 3]);
    assert_eq!(story.ignored(|i| i.unknown), [2; 3]);
}

#[test]
fn bytes_must_be_of_the_digest() {
    let mut story = story(1);
    story.broadcast(1);
    story.reply(0, reply(1, 4, b"yes", here(b"no!")));
    story.reply(1, reply(1, 4, b"yes", Body::Elsewhere));
    assert_eq!(story.done(), []);
    assert_eq!(story.ignored(|i| i.wrong), [1]);
    story.reply(2, reply(1, 4, b"yes", Body::Elsewhere));
    story.reply(0, reply(1, 4, b"yes", here(b"no!")));
    assert_eq!(story.done(), []);
    story.reply(1, reply(1, 4, b"yes", here(b"yes")));
    assert_eq!(story.done(), [(1, 4, Some(b"yes".to_vec()))]);
}

#[test]
fn an_empty_reply_needs_no_bytes() {
    let mut story = story(1);
    story.broadcast(1);
    story.reply(1, reply(1, 4, b"", Body::Elsewhere));
    story.reply(2, reply(1, 4, b"", Body::Elsewhere));
    assert_eq!(story.done(), [(1, 4, Some(Vec::new()))]);
}

#[test]
fn missing_bytes_are_asked_for_from_one_agreeing_server_after_another() {
    let mut story = story(2);
    story.broadcast(1);
    story.reply(0, reply(1, 9, b"lie", here(b"lie")));
    for server in 1..4 {
        story.reply(server, reply(1, 4, b"yes", Body::Elsewhere));
    }
    story.wait(Micros(FETCH.0 - 1));
    assert_eq!(story.fetched(), []);
    let mut asked = Vec::new();
    for _ in 0..4 {
        let due = story.session.next_deadline().unwrap();
        story.wait(due.since(story.now));
        asked.extend(story.fetched());
    }
    assert_eq!(asked, [1, 2, 3, 1]);
    story.reply(3, reply(1, 4, b"yes", here(b"yes")));
    assert_eq!(story.done(), [(1, 4, Some(b"yes".to_vec()))]);
    assert_eq!(story.session.next_deadline(), None);
}

#[test]
fn a_reply_is_gone_when_f_plus_one_of_those_that_agree_say_so() {
    let mut story = story(1);
    story.broadcast(1);
    story.reply(0, reply(1, 4, b"yes", Body::Gone));
    story.reply(1, reply(1, 4, b"yes", Body::Elsewhere));
    // A liar may well say it, of this reply or of another.
    story.reply(0, reply(1, 4, b"yes", Body::Gone));
    story.reply(2, reply(1, 5, b"yes", Body::Gone));
    assert_eq!(story.done(), []);
    story.wait(FETCH);
    assert_eq!(story.fetched(), [1]);
    story.reply(1, reply(1, 4, b"yes", Body::Gone));
    assert_eq!(story.done(), [(1, 4, None)]);
}

#[test]
fn an_unanswered_order_goes_to_everyone_after_t_resend_and_ever_more_rarely() {
    let mut story = story(1);
    story.broadcast(1);
    story.broadcast(2);
    story.sent();
    story.wait(Micros(RESEND.0 - 1));
    assert_eq!(story.sent(), []);
    story.wait(Micros(1));
    let once = [(0, 1), (1, 1), (2, 1), (0, 2), (1, 2), (2, 2)].map(|(s, c)| (s, SESSION, c));
    assert_eq!(story.sent(), once);
    story.wait(RESEND);
    assert_eq!(story.sent(), []);
    story.wait(RESEND);
    assert_eq!(story.sent(), once);
    // The interval stops growing.
    for _ in 0..20 {
        story.wait(backoff(RESEND, MAX_DOUBLINGS));
    }
    story.sent();
    story.wait(backoff(RESEND, MAX_DOUBLINGS));
    assert_eq!(story.sent(), once);
    // Who replied has delivered it.
    story.reply(1, reply(1, 4, b"yes", Body::Elsewhere));
    story.wait(backoff(RESEND, MAX_DOUBLINGS));
    assert!(!story.sent().contains(&(1, SESSION, 1)));
}

#[test]
fn losing_the_sequencer_sends_everything_to_everyone_at_once() {
    let mut story = story(1);
    story.broadcast(1);
    story.broadcast(2);
    story.sent();
    story.step(Input::Disconnected(ServerId(2)));
    assert_eq!(story.sent(), []);
    story.step(Input::Disconnected(ServerId(0)));
    assert_eq!(story.sent(), [(1, SESSION, 1), (1, SESSION, 2)]);
    story.broadcast(3);
    assert_eq!(story.sent(), [(1, SESSION, 3)]);
    // It flaps: nothing goes out again that everyone has, but it gets all when it is back.
    story.step(Input::Disconnected(ServerId(0)));
    assert_eq!(story.sent(), []);
    story.step(Input::Connected(ServerId(2)));
    assert_eq!(story.sent(), [(2, SESSION, 1), (2, SESSION, 2), (2, SESSION, 3)]);
}

#[test]
fn orders_given_before_the_first_connection_wait_for_it() {
    let mut story = unconnected(1, 8);
    story.broadcast(1);
    story.step(Input::Connected(ServerId(1)));
    assert_eq!(story.sent(), []);
    story.step(Input::Connected(ServerId(0)));
    assert_eq!(story.sent(), [(0, SESSION, 1)]);
}

#[test]
fn f_liars_cannot_steer_the_presumed_sequencer() {
    for f in [1, 2] {
        let mut story = story(f);
        let n = 2 * f + 1;
        story.broadcast(1);
        story.sent();
        let claim = |term| Reply { term: Term(term), ..reply(1, 66, b"lie", Body::Elsewhere) };
        for liar in 0..f {
            story.reply(liar as u16, claim(u64::MAX - 5 - liar as u64));
        }
        assert_eq!(story.session.sequencer, ServerId(0));
        assert_eq!(story.sent(), []);
        story.reply(f as u16, Reply { term: Term(n as u64 + 2), ..reply(1, 4, b"y", here(b"y")) });
        assert_eq!(story.session.sequencer, ServerId(2));
        // The new one hears at once of what only the old one knows, unless it has answered.
        let expected: &[_] = if f == 1 { &[(2, SESSION, 1)] } else { &[] };
        assert_eq!(story.sent(), expected);
        story.broadcast(2);
        assert_eq!(story.sent(), [(2, SESSION, 2)]);
    }
}

/// Of a correct server nothing is suspicious, whatever the others say and whoever comes first.
#[test]
fn liars_are_named_and_nobody_else() {
    let lie = |count| reply(count, 66, b"lie", here(b"lie"));
    let truth = |count| reply(count, count, b"yes", Body::Elsewhere);
    for order in [[0, 1, 2], [1, 2, 0], [2, 0, 1]] {
        let mut story = story(1);
        for count in 1..=2 * DECISIONS_KEPT as u64 {
            story.broadcast(count);
            for server in order {
                let body = if server == 2 { here(b"yes") } else { Body::Elsewhere };
                let truth = Reply { body, ..truth(count) };
                story.reply(server, if server == 0 { lie(count) } else { truth });
            }
        }
        assert_eq!(story.done().len(), 2 * DECISIONS_KEPT);
        let of = |server| story.session.ignored(ServerId(server));
        assert_eq!(of(0), Ignored { wrong: 2 * DECISIONS_KEPT as u64, ..Ignored::default() });
        assert!(!of(1).is_suspicious() && !of(2).is_suspicious(), "{:?} {:?}", of(1), of(2));
        assert_eq!((of(1).useless(), of(2).useless()), (0, 0));
    }
}

#[test]
fn late_replies_with_their_bytes_are_no_flood() {
    let mut story = story(1);
    for count in 1..=20 {
        story.broadcast(count);
        story.reply(1, reply(count, count, b"yes", here(b"yes")));
        story.reply(2, reply(count, count, b"yes", Body::Elsewhere));
        // Whoever was asked for bytes sends those of the next replies too.
        story.reply(0, reply(count, count, b"yes", here(b"yes")));
    }
    let of_0 = |story: &Story| story.session.ignored(ServerId(0));
    assert_eq!(of_0(&story), Ignored { late: 20, ..Ignored::default() });
    // Each once, and no longer than it is.
    story.reply(0, reply(20, 20, b"yes", here(b"yes")));
    story.broadcast(21);
    (1..3).for_each(|server| story.reply(server, reply(21, 21, b"", here(b""))));
    story.reply(0, Reply { body: here(&[0; 100]), ..reply(21, 21, b"", Body::Elsewhere) });
    assert_eq!(of_0(&story), Ignored { late: 20, stray: 2, ..Ignored::default() });
}

#[test]
fn a_server_that_is_far_behind_is_no_flood_either() {
    let (mut story, all) = (story(1), 2 * DECISIONS_KEPT as u64);
    for count in 1..=all {
        story.broadcast(count);
        (1..3).for_each(|server| story.reply(server, reply(count, count, b"yes", here(b"yes"))));
    }
    (1..=all).for_each(|count| story.reply(0, reply(count, count, b"yes", here(b"yes"))));
    let of_0 = story.session.ignored(ServerId(0));
    assert_eq!(of_0, Ignored { late: all, ..Ignored::default() });
}

#[test]
fn what_too_few_say_is_counted_until_others_confirm_it() {
    let mut story = story(1);
    story.broadcast(1);
    let stale = ToClient::Stale { session: SESSION + 5, count: 1 };
    let refused = |count| ToClient::Refused { session: SESSION, count, reason: Refusal::BadMac };
    for _ in 0..3 {
        story.say(2, stale.clone());
        story.say(2, refused(1));
        story.say(2, refused(7));
    }
    let far = Reply { term: Term(1 << 40), ..reply(1, 4, b"", Body::Elsewhere) };
    story.reply(2, far);
    let wanted = Ignored { unconfirmed: 1, stray: 5, unknown: 3, ..Ignored::default() };
    assert_eq!(story.ignored(|i| i), [Ignored { term: Some(Term(1 << 40)), ..wanted }]);
    story.say(0, stale);
    assert_eq!(story.ignored(|i| i.unconfirmed), [1]);
    let mut story = self::story(1);
    story.broadcast(1);
    story.say(2, refused(1));
    assert_eq!(story.ignored(|i| i.unconfirmed), [1]);
    story.say(1, refused(1));
    assert_eq!(story.ignored(|i| i.unconfirmed), [0; 0]);
}

#[test]
fn a_takeover_is_a_lie_only_if_a_request_that_is_sent_later_gets_an_answer() {
    let mut story = story(1);
    story.broadcast(1);
    story.say(2, ToClient::Stale { session: SESSION + 5, count: 1 });
    for (count, unconfirmed) in [(1, 0), (2, 1)] {
        (0..2).for_each(|server| story.reply(server, reply(count, count, b"yes", here(b"yes"))));
        assert_eq!(story.session.ignored(ServerId(2)).unconfirmed, unconfirmed);
        story.broadcast(count + 1);
    }
}

#[test]
fn too_large_and_too_many_are_told_at_once() {
    let mut story = unconnected(1, 2);
    let payload = vec![0; 101];
    story.step(Input::Broadcast { ticket: Ticket(1), payload });
    assert_eq!(story.failed(), [(1, Failure::TooLarge { limit: 100 })]);
    story.broadcast(2);
    story.broadcast(3);
    assert!(!story.session.has_room());
    story.broadcast(4);
    assert_eq!(story.failed(), [(4, Failure::TooMany)]);
}

#[test]
fn a_flood_of_unproved_bytes_is_not_kept() {
    let mut story = unconnected(1, 100);
    story.step(Input::Connected(ServerId(0)));
    story.step(Input::Connected(ServerId(1)));
    let big = vec![1; HELD_BYTES_PER_SERVER / 3];
    for ticket in 1..=5 {
        story.broadcast(ticket);
        story.reply(0, reply(ticket, ticket, &big, here(&big)));
    }
    assert!(story.session.servers[0].held_bytes() <= HELD_BYTES_PER_SERVER);
    // The votes count all the same, and the bytes are asked for.
    story.reply(1, reply(5, 5, &big, Body::Elsewhere));
    assert_eq!(story.done(), []);
    story.wait(FETCH);
    assert_eq!(story.fetched(), [0]);
    story.reply(0, reply(5, 5, &big, here(&big)));
    assert_eq!(story.done().len(), 1);
    for ticket in 1..=4 {
        story.reply(1, reply(ticket, ticket, &big, here(&big)));
    }
    assert_eq!(
        (
            story.done().len(),
            story.session.servers[0].held_bytes(),
            story.session.servers[1].held_bytes()
        ),
        (4, 0, 0)
    );
}

#[test]
fn the_summary_says_who_said_what() {
    let mut story = story(2);
    story.broadcast(1);
    story.reply(1, reply(1, 4, b"yes", Body::Elsewhere));
    story.reply(2, reply(1, 4, b"yes", Body::Elsewhere));
    story.say(3, ToClient::Stale { session: SESSION + 2, count: 1 });
    story.reply(4, reply(1, 6, b"lie", Body::Elsewhere));
    let summary = story.session.unanswered().next().unwrap();
    let replied = |order| ServerResponse::Replied(OrderNumber(order));
    let said = [
        ServerResponse::Nothing,
        replied(4),
        replied(4),
        ServerResponse::Stale(SESSION + 2),
        replied(6),
    ];
    assert_eq!((summary.alike, &summary.said[..]), (2, &said[..]));
}

#[test]
fn a_cleaned_servers_old_lies_do_not_hold_an_order_for_ever() {
    let mut story = story(1);
    story.broadcast(1);
    let lie = reply(1, 99, b"lie", here(b"lie"));
    story.reply(0, Reply { term: Term(u64::MAX), ..lie });
    // It is cleaned, and comes back; from now on server 1 is the one that says nothing.
    story.step(Input::Disconnected(ServerId(0)));
    story.step(Input::Connected(ServerId(0)));
    story.reply(0, reply(1, 7, b"true", here(b"true")));
    story.reply(2, reply(1, 7, b"true", Body::Elsewhere));
    assert!(story.session.unanswered().next().is_none());
    assert_eq!(story.session.sequencer, ServerId(0), "nor does the term it made up");
}

/// Whether each request that was sent since the last call is signed, and to whom it went.
fn signed(story: &mut Story) -> Vec<(u16, u64, bool)> {
    let sent = story.out.drain(..).map(|output| match output {
        Output::Send(to, ToServer::Order(order)) => {
            let digest = order::digest(&CLUSTER, order.id, &order.payload);
            let right = |signature: &[u8; 64]| {
                signing_key().public().verify(&order::to_sign(&digest), signature)
            };
            assert!(order.signature.is_none_or(|signature| right(&signature)));
            assert_eq!(order.macs.len(), if order.is_signed() { 0 } else { 3 });
            (to.0, order.id.count, order.is_signed())
        }
        other => panic!("{other:?}"),
    });
    sent.collect()
}

#[test]
fn whoever_is_asked_by_any_server_signs_what_waits_and_nothing_else() {
    let mut story = story(1);
    (1..=3).for_each(|ticket| story.broadcast(ticket));
    assert_eq!(signed(&mut story), [(0, 1, false), (0, 2, false), (0, 3, false)]);
    // These go to everyone, and are asked for.
    story.wait(RESEND);
    signed(&mut story);
    story.broadcast(4);
    assert_eq!(signed(&mut story), [(0, 4, false)]);
    story.say(2, ToClient::Sign);
    let mut sent = signed(&mut story);
    sent.sort_unstable();
    let spread = (0..3).flat_map(|to| (1..=3).map(move |count| (to, count, true)));
    assert_eq!(sent, spread.collect::<Vec<_>>());
    // What is answered in time needs no signature.
    story.broadcast(5);
    assert_eq!(signed(&mut story), [(0, 5, false)]);
    for server in [0, 1] {
        (1..=4).for_each(|count| story.reply(server, reply(count, count, b"", here(b""))));
    }
    story.out.clear();
    story.wait(RESEND);
    assert_eq!(signed(&mut story), [(0, 5, true), (1, 5, true), (2, 5, true)]);
    // To ask again costs nothing.
    (0..3).for_each(|server| story.say(server, ToClient::Sign));
    assert_eq!((signed(&mut story), story.session.counters().signed), (vec![], 4));
}

#[test]
fn what_was_said_of_macs_does_not_fail_a_signed_order() {
    let mut story = story(1);
    story.broadcast(1);
    story.wait(RESEND);
    let refused = |reason| ToClient::Refused { session: SESSION, count: 1, reason };
    story.say(0, refused(Refusal::BadMac));
    story.say(0, ToClient::Sign);
    story.say(1, refused(Refusal::BadMac));
    story.say(2, refused(Refusal::BadMac));
    assert_eq!(story.failed(), []);
    // What two say of the signature counts: the client's key is not the one that they know.
    story.say(0, refused(Refusal::BadSignature));
    assert_eq!(story.failed(), []);
    story.say(1, refused(Refusal::BadSignature));
    let why = Failure::Refused { servers: 2, reason: Refusal::BadSignature };
    assert_eq!(story.failed(), [(1, why)]);
}

#[test]
fn a_slow_honest_server_is_no_liar() {
    // It tells of the first session's request when that of another session has the same number.
    let mut story = story(1);
    story.broadcast(1);
    story.broadcast(2);
    let refused = ToClient::Refused { session: SESSION, count: 2, reason: Refusal::BadMac };
    for server in [0, 1] {
        story.reply(server, reply(1, 1, b"a", here(b"a")));
        story.say(server, refused.clone());
    }
    let session = story.session.session();
    assert!(session > SESSION);
    story.broadcast(3);
    for server in [0, 1] {
        story.reply(server, Reply { session, ..reply(1, 2, b"b", here(b"b")) });
    }
    story.reply(2, reply(1, 1, b"a", Body::Elsewhere));
    assert!(!story.session.ignored(ServerId(2)).is_suspicious());
}
