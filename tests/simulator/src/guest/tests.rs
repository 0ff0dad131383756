//! Tests that each attack has its intended effect. In a small cluster of real hosts, the attack
//! must leave a trace in the guest's stream, the host's counters or the answers to clients.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use protocol::messages::{ToClient, ToServer};
use shared_registers::crypto::Digest;
use shared_registers::host_side::Counter;
use shared_registers::ids::{
    Batch, ClientId, Micros, OrderId, OrderNumber, Position, ServerId, Term,
};
use shared_registers::layout::{DropReason, read, write};
use shared_registers::limits::RegisterLimits;
use shared_registers::record::{Body, Record};
use shared_registers::words::{Words, WordsMut};
use testing::guests::{CHANGE_MS, config, roomy};
use testing::hosts::{Hosts, Shape, id};
use testing::keys::{CLUSTER, order, order_keys};

use super::abuse::LOOKS;
use super::script::{Announced, Script};
use super::strategies::{Abuse, Attack, Citing, Forgery, Lie, Strategy, When, all, only};
use super::{Guest, GuestConfig, GuestInput, GuestOutput};

mod when;

/// A record of the stream of the guest that is watched.
#[derive(Clone, Debug)]
enum WrittenRecord {
    Propose {
        term: Term,
        batch: Batch,
        evidence: Vec<Position>,
        ids: Vec<OrderId>,
    },
    Vote {
        term: Term,
        upto: Batch,
        chain: Digest,
    },
    /// A checkpoint, and no vote.
    Claim,
    Change(Term),
}

/// Three servers, one of which may be Byzantine. Messages arrive without delay.
struct TestCluster {
    hosts: Hosts,
    guests: Vec<Guest>,
    answers: Vec<(ServerId, ToClient)>,
}

impl TestCluster {
    fn new(who: u16, attacks: &[Attack], script: &Script) -> TestCluster {
        TestCluster::with(only(3, ServerId(who), attacks), script)
    }

    fn with(strategies: Vec<Option<Vec<Strategy>>>, script: &Script) -> TestCluster {
        let limits = RegisterLimits {
            max_payload_bytes: 64,
            ring_bytes: 1 << 19,
            write_ring_bytes: 1 << 16,
        };
        let shape = Shape { clients: 3, limits, ..roomy(strategies.len() / 2) };
        let hosts = Hosts::connected(shape);
        let guest = |(i, strategies): (usize, Option<Vec<_>>)| {
            let mut core = config(&shape);
            (core.replica.me, core.replica.window) = (id(i), 8);
            (core.replica.change_cap, core.replica.host_down) =
                (Micros::from_ms(8 * CHANGE_MS), Micros::from_ms(30));
            let config = GuestConfig {
                tick_every: None,
                start_pause: None,
                coordination: false,
                me: id(i),
                n: shape.n,
                clients: shape.clients as usize,
                cluster: CLUSTER,
                geometry: shape.geometry(i),
                core,
                strategies: strategies.unwrap_or_default(),
                seed: 7,
                lying: vec![(ClientId(2), order_keys(ClientId(2), shape.n))],
                store: None,
                script: script.clone(),
            };
            let (read, write) = hosts.files(i);
            Guest::start(hosts.now.mono, &config, read, write)
        };
        let guests = strategies.into_iter().enumerate().map(guest).collect();
        let mut stage = TestCluster { hosts, guests, answers: Vec::new() };
        (0..shape.n).for_each(|i| stage.guest(i, GuestInput::Timer));
        stage.settle();
        stage
    }

    fn settle(&mut self) {
        for _ in 0..400 {
            let mut any = false;
            for i in 0..self.guests.len() {
                any |= self.hosts.admit(i);
            }
            any |= self.hosts.spread();
            for i in 0..self.guests.len() {
                if self.hosts.host(i).must_ring() {
                    self.guest(i, GuestInput::Registers);
                    any = true;
                }
            }
            if !any {
                return;
            }
        }
    }

    fn guest(&mut self, i: usize, input: GuestInput) {
        let mut out = Vec::new();
        self.guests[i].step(self.hosts.now.mono, input, &mut out);
        for output in out {
            match output {
                GuestOutput::ToClient(_, answer) => self.answers.push((id(i), answer)),
                GuestOutput::ToGuest(to, order) => {
                    self.guest(to.index(), GuestInput::FromGuest(id(i), order));
                }
                GuestOutput::Transfer(to, message) => {
                    self.guest(to.index(), GuestInput::Transfer(id(i), message));
                }
                GuestOutput::RingHost | GuestOutput::Note(_) => {}
                GuestOutput::News(..) | GuestOutput::Answer(..) => {}
            }
        }
    }

    /// A client's request comes to one guest.
    fn send_to(&mut self, i: usize, client: u32, count: u64) {
        let order = order(self.guests.len(), client, 1, count, &[client as u8, count as u8]);
        self.guest(i, GuestInput::FromClient(ClientId(client), ToServer::Order(order)));
    }

    fn send(&mut self, client: u32, count: u64) {
        (0..self.guests.len()).for_each(|i| self.send_to(i, client, count));
        self.settle();
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms {
            self.hosts.pass(Micros::from_ms(1));
            for i in 0..self.guests.len() {
                if self.guests[i].next_deadline().is_some_and(|at| at <= self.hosts.now.mono) {
                    self.guest(i, GuestInput::Timer);
                }
            }
            self.settle();
        }
    }

    /// Load, a term change because server 0 is cut off, and more load.
    fn run_scenario(&mut self) {
        for count in 1..=4 {
            self.send(0, count);
            self.send(1, count);
            let listen = |from| ToServer::Subscribe { from, messages: 100, bytes: 1 << 20 };
            let from = OrderNumber(1);
            (0..self.guests.len()).for_each(|i| {
                self.guest(i, GuestInput::FromClient(ClientId(2), listen(from)));
            });
            self.pass(3);
        }
        self.pass(150);
        (1..self.guests.len()).for_each(|other| self.hosts.cut(0, other));
        self.send(0, 5);
        self.pass(80);
        self.hosts.join(0);
        for count in 5..=8 {
            self.send(1, count);
            self.pass(3);
        }
        self.pass(600);
    }

    /// What a guest has in its stream.
    fn stream(&self, who: u16) -> Vec<WrittenRecord> {
        let (n, who) = (self.guests.len(), usize::from(who));
        let wrote = |(_, bytes): (u64, Vec<u8>)| match Body::decode(
            Record::decode(&bytes, n).unwrap().body,
            n,
        )
        .unwrap()
        {
            Body::Propose(p) => WrittenRecord::Propose {
                term: p.term,
                batch: p.batch,
                evidence: p.evidence,
                ids: p.orders.iter().map(|order| order.id).collect(),
            },
            Body::Accept(a) => match a.vote {
                Some(vote) => {
                    WrittenRecord::Vote { term: a.term, upto: vote.upto, chain: vote.chain }
                }
                None => WrittenRecord::Claim,
            },
            Body::Change(c) => WrittenRecord::Change(c.term),
        };
        self.hosts.records(who, who).map(wrote).collect()
    }

    fn dropped(&self, who: u16, reason: DropReason) -> u64 {
        self.hosts.dropped(usize::from(who), reason)
    }

    fn answers_of(&self, who: u16) -> impl Iterator<Item = &ToClient> {
        self.answers.iter().filter(move |(from, _)| from.0 == who).map(|(_, answer)| answer)
    }
}

/// Checks whether an attack by the given server had a visible effect.
type EffectCheck = fn(&TestCluster, u16) -> bool;

/// A PROPOSE: its term, batch, evidence and requests.
type Proposal = (Term, Batch, Vec<Position>, Vec<OrderId>);

fn proposals(stage: &TestCluster, who: u16) -> Vec<Proposal> {
    let of = |wrote| match wrote {
        WrittenRecord::Propose { term, batch, evidence, ids } => Some((term, batch, evidence, ids)),
        _ => None,
    };
    stage.stream(who).into_iter().filter_map(of).collect()
}

/// Votes, each with the segment that it stands in.
fn votes(stage: &TestCluster, who: u16) -> Vec<(Term, Term, Batch, Digest)> {
    let mut segment = Term(0);
    let mut votes = Vec::new();
    for wrote in stage.stream(who) {
        match wrote {
            WrittenRecord::Change(term) => segment = term.next(),
            WrittenRecord::Vote { term, upto, chain } => votes.push((segment, term, upto, chain)),
            WrittenRecord::Propose { .. } | WrittenRecord::Claim => {}
        }
    }
    votes
}

fn openings(stage: &TestCluster, who: u16) -> Vec<Vec<Position>> {
    let cites = |(_, _, evidence, _): &(_, _, Vec<Position>, _)| !evidence.is_empty();
    proposals(stage, who).into_iter().filter(cites).map(|(_, _, evidence, _)| evidence).collect()
}

fn changes(stage: &TestCluster, who: u16) -> Vec<Term> {
    let of = |wrote| if let WrittenRecord::Change(term) = wrote { Some(term) } else { None };
    stage.stream(who).into_iter().filter_map(of).collect()
}

fn same_orders_twice(stage: &TestCluster, who: u16) -> bool {
    proposals(stage, who)
        .iter()
        .any(|(.., ids)| ids.iter().any(|id| ids.iter().filter(|i| *i == id).count() > 1))
}

/// A test case: the attacking server, its attacks, and the check for their effect.
type Exhibit = (u16, Vec<Attack>, EffectCheck);

/// All attacks with a visible effect in [`TestCluster::run_scenario`].
fn exhibits() -> Vec<Exhibit> {
    [vote_exhibits(), proposal_exhibits(), change_exhibits(), lie_exhibits(), abuse_exhibits()]
        .concat()
}

fn vote_exhibits() -> Vec<Exhibit> {
    vec![
        (0, vec![Attack::Silent], |s, w| s.stream(w).is_empty() && s.answers_of(w).count() == 0),
        (1, vec![Attack::VoteOtherTerm], |s, w| votes(s, w).iter().any(|v| v.1 > v.0)),
        (2, vec![Attack::VoteAfterChange, Attack::ChangeEarly], |s, w| {
            votes(s, w).iter().any(|v| v.1 < v.0)
        }),
        (1, vec![Attack::VoteUnseen], |s, w| {
            // It imagines a batch, and votes for the real one when that is there.
            let all = votes(s, w);
            all.windows(2).any(|v| (v[0].1, v[0].2) == (v[1].1, v[1].2) && v[0].3 != v[1].3)
        }),
        (1, vec![Attack::VoteWrongChain], |s, w| {
            let right = votes(s, 2);
            votes(s, w).iter().any(|v| right.iter().any(|r| (r.1, r.2) == (v.1, v.2) && r.3 != v.3))
        }),
        (2, vec![Attack::VoteFalling], |s, w| {
            votes(s, w).windows(2).any(|two| two[0].1 == two[1].1 && two[1].2 < two[0].2)
        }),
        (2, vec![Attack::Turncoat, Attack::VoteFalling], |s, w| {
            votes(s, w).windows(2).any(|two| two[0].1 == two[1].1 && two[1].2 < two[0].2)
        }),
    ]
}

fn proposal_exhibits() -> Vec<Exhibit> {
    vec![
        (0, vec![Attack::Forge(Forgery::WrongMac)], |s, w| s.dropped(w, DropReason::OrderMac) > 0),
        (0, vec![Attack::Forge(Forgery::OtherClient)], |s, w| {
            s.dropped(w, DropReason::OrderMac) > 0
        }),
        (0, vec![Attack::Forge(Forgery::Altered)], |s, w| s.dropped(w, DropReason::OrderMac) > 0),
        (0, vec![Attack::Forge(Forgery::Misnamed)], |s, w| s.dropped(w, DropReason::OrderMac) > 0),
        (0, vec![Attack::Forge(Forgery::Signature)], |s, w| s.dropped(w, DropReason::OrderMac) > 0),
        (0, vec![Attack::Forge(Forgery::Accomplice)], |s, w| {
            // This client has sent no request.
            proposals(s, w).iter().flat_map(|p| &p.3).any(|id| id.client == ClientId(2))
        }),
        (0, vec![Attack::Repeat], same_orders_twice),
        (0, vec![Attack::Replay], |s, w| {
            let all: Vec<_> = proposals(s, w).into_iter().flat_map(|p| p.3).collect();
            all.iter().any(|id| all.iter().filter(|other| *other == id).count() > 1)
        }),
        (0, vec![Attack::SkipBatch], |s, w| {
            proposals(s, w).first().is_some_and(|p| p.1 > Batch(1))
        }),
        (0, vec![Attack::RepeatBatch], |s, w| {
            proposals(s, w).windows(2).any(|two| two[0].0 == two[1].0 && two[0].1 == two[1].1)
        }),
        (0, vec![Attack::Overrun], |s, w| {
            // One request, batch after batch.
            let all = proposals(s, w);
            all.iter().filter(|p| p.3 == all[0].3).count() > 8
        }),
        (1, vec![Attack::Reopen], |s, w| {
            let all = proposals(s, w);
            all.iter().zip(1..).any(|(p, i)| all[i..].iter().any(|q| p.0 == q.0 && q.1 == Batch(0)))
        }),
        (0, vec![Attack::ProposeLate], |s, w| {
            let left =
                s.stream(w).iter().position(|wrote| matches!(wrote, WrittenRecord::Change(_)));
            let rest = s.stream(w).split_off(left.unwrap());
            rest.iter().any(|r| matches!(r, WrittenRecord::Propose { term: Term(0), .. }))
        }),
        (0, vec![Attack::Hesitate], |s, w| {
            // Whatever it proposed, another had lost patience before.
            changes(s, 1).contains(&Term(0)) && proposals(s, w).len() <= 1
        }),
        (0, vec![Attack::Starve(ClientId(1))], |s, w| {
            !proposals(s, w).iter().flat_map(|p| &p.3).any(|id| id.client == ClientId(1))
        }),
    ]
}

fn change_exhibits() -> Vec<Exhibit> {
    vec![
        (2, vec![Attack::ChangeEarly], |s, w| {
            matches!(s.stream(w)[0], WrittenRecord::Change(Term(0)))
        }),
        (2, vec![Attack::ChangeJump], |s, w| s.dropped(w, DropReason::Change) > 0),
        (2, vec![Attack::ChangeNever], |s, w| changes(s, w).is_empty()),
        (1, vec![Attack::Cite(Citing::Few)], |s, w| openings(s, w).iter().any(|e| e.len() == 1)),
        (1, vec![Attack::Cite(Citing::OneWriter)], |s, w| {
            openings(s, w).iter().any(|e| e.len() == 2 && e[0] == e[1])
        }),
        (1, vec![Attack::Cite(Citing::Jumped)], |s, w| {
            // It cites its own term's end.
            let cited = |p: &Position| s.stream(p.writer.0).get(p.seq.0 as usize - 1).cloned();
            let later = |term, p| match cited(p) {
                Some(WrittenRecord::Change(left)) => left >= term,
                _ => false,
            };
            let all = proposals(s, w);
            all.iter().any(|p| !p.2.is_empty() && p.2.iter().all(|cited| later(p.0, cited)))
        }),
        (1, vec![Attack::Cite(Citing::Random)], |s, w| {
            openings(s, w).iter().flatten().any(|cited| cited.seq.0 > 20 || cited.seq.0 == 0)
        }),
    ]
}

fn lie_exhibits() -> Vec<Exhibit> {
    vec![
        (1, vec![Attack::Lie(Lie::Reply)], |s, w| {
            s.answers_of(w)
                .any(|a| matches!(a, ToClient::Reply(r) if r.digest == Digest::of(&[b"a lie"])))
        }),
        (1, vec![Attack::Lie(Lie::Digest)], |s, w| {
            let lie = Digest::of(&[b"another", b"a lie"]);
            s.answers_of(w).any(|a| matches!(a, ToClient::Reply(r) if r.digest == lie))
        }),
        (1, vec![Attack::Lie(Lie::Term)], |s, w| {
            s.answers_of(w).any(|a| matches!(a, ToClient::Reply(r) if r.term.0 > 1000))
        }),
        (1, vec![Attack::Lie(Lie::TooSoon)], |s, w| {
            s.answers_of(w).next().is_some_and(
                |a| matches!(a, ToClient::Reply(r) if r.digest == Digest::of(&[b"a lie"])),
            )
        }),
        (1, vec![Attack::Lie(Lie::Delivery)], |s, w| {
            let lie = Digest::of(&[b"a lie"]);
            s.answers_of(w).any(|a| matches!(a, ToClient::Delivery(d) if d.digest == lie))
        }),
        (1, vec![Attack::Lie(Lie::Refused)], |s, w| {
            s.answers_of(w).any(|a| matches!(a, ToClient::Refused { .. }))
        }),
        (1, vec![Attack::Lie(Lie::Stale)], |s, w| {
            s.answers_of(w).any(|a| matches!(a, ToClient::Stale { .. }))
        }),
        (1, vec![Attack::Lie(Lie::Sign)], |s, w| s.answers_of(w).any(|a| *a == ToClient::Sign)),
        (1, vec![Attack::Lie(Lie::TooOld)], |s, w| {
            s.answers_of(w).any(|a| matches!(a, ToClient::TooOld { .. }))
        }),
    ]
}

fn abuse_exhibits() -> Vec<Exhibit> {
    vec![
        (1, vec![Attack::Abuse(Abuse::Torn)], |s, w| s.dropped(w, DropReason::Framing) > 0),
        (1, vec![Attack::Abuse(Abuse::Length)], |s, w| s.dropped(w, DropReason::Framing) > 0),
        (1, vec![Attack::Abuse(Abuse::Rewrite)], |s, w| {
            s.hosts.servers[usize::from(w)].write.altered() > 0
        }),
        (1, vec![Attack::Abuse(Abuse::Number)], |s, w| s.dropped(w, DropReason::Number) > 0),
        (1, vec![Attack::Abuse(Abuse::Flood)], |s, w| votes(s, w).len() > 100),
        (1, vec![Attack::Abuse(Abuse::Noise)], |s, w| {
            s.hosts.counter(usize::from(w), Counter::BadHead) > 0
        }),
    ]
}

#[test]
fn each_deed_leaves_its_mark_and_a_correct_guest_leaves_none() {
    let mut unseen = Vec::new();
    for (who, attacks, seen) in exhibits() {
        let mut stage = TestCluster::new(who, &attacks, &Script::default());
        stage.run_scenario();
        if !seen(&stage, who) {
            unseen.push((who, attacks, stage.stream(who)));
        }
    }
    assert!(unseen.is_empty(), "attacks without a visible effect: {unseen:?}");
    let mut calm = TestCluster::new(0, &[], &Script::default());
    calm.run_scenario();
    let seen = exhibits().into_iter().filter(|(who, _, seen)| seen(&calm, *who));
    let seen: Vec<_> = seen.map(|(who, attacks, _)| (who, attacks)).collect();
    assert_eq!(seen, [], "correct guests show these effects too");
}

#[test]
fn who_garbles_forwards_what_the_sequencers_host_refuses() {
    for (attacks, dropped) in [(&[Attack::Garble][..], 1), (&[Attack::Hesitate], 0)] {
        let mut stage = TestCluster::new(1, attacks, &Script::default());
        stage.send_to(1, 0, 1);
        stage.settle();
        assert_eq!(stage.dropped(0, DropReason::OrderMac), dropped, "{attacks:?}");
    }
}

#[test]
fn a_frame_is_rewritten_before_between_and_after_its_hosts_looks() {
    let mut stage = TestCluster::new(1, &[Attack::Abuse(Abuse::Rewrite)], &Script::default());
    let (read, write) = stage.hosts.files(1);
    let guest = stage.guests[1].io.attacker.as_mut().expect("it is broken into");
    let look = |word| write.load(word, Ordering::SeqCst);
    let [before, between, after] = [200, 201, 202];
    guest.rewrite_word(before, 0);
    assert_ne!(look(before), 0);
    guest.rewrite_word(between, 2);
    let looks = [look(between), look(between), look(between)];
    assert!(looks[..2] == [0, 0] && looks[2] != 0, "{looks:?}");
    // The last frame ends far ahead of what is consumed.
    let consumed = read.load(read::CONSUMED, Ordering::SeqCst);
    write.store(write::HEAD, consumed + 64, Ordering::SeqCst);
    guest.rewrite_word(after, LOOKS);
    guest.rewrite_consumed();
    assert_eq!(look(after), 0);
    read.store(read::CONSUMED, consumed + 64, Ordering::SeqCst);
    guest.rewrite_consumed();
    assert_ne!(look(after), 0);
}

#[test]
fn whoever_colludes_votes_for_what_was_announced() {
    let script = Script::default();
    let chain = Digest([5; 32]);
    script.announce(Announced { term: Term(0), batch: Batch(9), chain });
    let mut stage = TestCluster::new(1, &[Attack::VoteUnseen], &script);
    stage.run_scenario();
    assert!(votes(&stage, 1).contains(&(Term(0), Term(0), Batch(9), chain)));
}

#[test]
fn who_announces_says_what_it_then_proposes() {
    let script = Script::default();
    let mut stage = TestCluster::new(0, &[Attack::Announce], &script);
    stage.send(0, 1);
    stage.pass(20);
    let announced = script.announced(Term(0)).expect("it was sequencer");
    assert!(votes(&stage, 1).iter().any(|v| (v.2, v.3) == (announced.batch, announced.chain)));
}

#[test]
fn twins_propose_the_same_batch_each_with_its_own_orders() {
    let forked = |attacks: &[Attack]| {
        let mut stage = TestCluster::new(0, attacks, &Script::default());
        // While the first request is in flight, both cores collect requests for the same batch.
        for (client, count) in [(0, 1), (0, 2), (1, 1)] {
            stage.send_to(0, client, count);
        }
        stage.settle();
        let all = proposals(&stage, 0);
        let clients = |ids: &[OrderId]| ids.iter().map(|id| id.client).collect::<BTreeSet<_>>();
        let fork = |p: &Proposal, q: &Proposal| {
            (p.0, p.1) == (q.0, q.1)
                && !p.3.is_empty()
                && !q.3.is_empty()
                && clients(&p.3).is_disjoint(&clients(&q.3))
        };
        let forks = all.iter().zip(1..).any(|(p, i)| all[i..].iter().any(|q| fork(p, q)));
        (forks, all)
    };
    let (twins, all) = forked(&[Attack::Twin]);
    assert!(twins, "{all:?}");
    let (correct, all) = forked(&[]);
    assert!(!correct && all.len() > 1, "{all:?}");
}

#[test]
fn a_slow_sequencer_is_just_not_slow_enough_to_be_replaced() {
    let mut stage = TestCluster::new(0, &[Attack::Slow], &Script::default());
    stage.send(0, 1);
    stage.pass(CHANGE_MS - 15);
    assert!(proposals(&stage, 0).is_empty());
    stage.pass(12);
    assert!(!proposals(&stage, 0).is_empty() && changes(&stage, 1).is_empty());
}

#[test]
fn a_batch_backwards_is_one_that_c2_skips_the_most_of() {
    let mut stage = TestCluster::new(0, &[Attack::Reorder], &Script::default());
    for count in [1, 2, 3] {
        // Nothing settles in between: they come into one batch.
        stage.send_to(0, 0, count);
    }
    stage.settle();
    let counts = |ids: &[OrderId]| ids.iter().map(|id| id.count).collect::<Vec<_>>();
    assert!(
        proposals(&stage, 0)
            .iter()
            .any(|p| counts(&p.3).is_sorted_by(|a, b| a > b) && p.3.len() > 1)
    );
}

#[test]
fn every_deed_is_shown_here() {
    let shown: Vec<Attack> = exhibits().into_iter().flat_map(|(_, attacks, _)| attacks).collect();
    let elsewhere = [
        Attack::Slow,
        Attack::Twin,
        Attack::Announce,
        Attack::Reorder,
        // Which CHANGEs there are to choose from is shown by the canaries.
        Attack::Cite(Citing::CherryPicked),
        Attack::Cite(Citing::Unseen),
        Attack::Cite(Citing::OtherTerm),
    ];
    let same =
        |a: &Attack, b: &Attack| a == b || matches!((a, b), (Attack::Starve(_), Attack::Starve(_)));
    for attack in all() {
        assert!(
            shown.iter().chain(&elsewhere).any(|shown| same(shown, &attack)),
            "no test covers {attack:?}"
        );
    }
}
