//! Scenes in which a liar tries to pass off a stale read, while the client misses one of three
//! servers (Q10 to Q13). A seed goes in, and a [`Report`] comes out.
//!
//! The guests, the hosts and the asker are the production ones. The liar repeats the result of a
//! correct guest that lags, and gets its vouchers through its own write file.

use std::sync::atomic::Ordering::SeqCst;

use protocol::application::{Application, Bytes, Delivered, Query};
use protocol::queries::{
    Asker, Freshness, InFlight, Input, NamedAnswer, Output, QueryFrame, Voucher, VoucherKeys,
};
use shared_registers::channel::Party;
use shared_registers::codec::{Malformed, Reader};
use shared_registers::crypto::Secret;
use shared_registers::ids::{ClientId, Micros, Seq};
use shared_registers::layout::{question_word, read, write};
use shared_registers::ticket::{SLOTS, VOUCHER};
use shared_registers::words::{Words, WordsMut};
use testing::bodies::change;
use testing::guests::{self, Guests};
use testing::hosts::id;
use testing::keys::{CLUSTER, order, order_keys};

use crate::{Options, Report};

const N: usize = 3;
const CLIENT: ClientId = ClientId(1);

const SCENES: [fn(&mut World); 7] = [
    lagging_host,
    lagging_guest,
    open_batch,
    between_terms,
    lost_disk,
    unconfirmed_disk,
    swapped_reads,
];
const LIES: [Lie; 4] = [Lie::OwnLengths, Lie::OtherLengths, Lie::OldVoucher, Lie::NoVoucher];
/// So many seeds in a row cover each scene with each lie.
pub const SEEDS: u64 = (SCENES.len() * LIES.len()) as u64;

/// What the liar adds to the result that it repeats.
#[derive(Clone, Copy)]
enum Lie {
    /// A fresh voucher, and its host's lengths.
    OwnLengths,
    /// A fresh voucher, and the lengths of the correct guest.
    OtherLengths,
    /// The voucher and the lengths of an earlier read.
    OldVoucher,
    NoVoucher,
}

/// Answers each query with the number of its writes.
struct Counter(u64);

impl Application for Counter {
    fn order_is_public(&self) -> bool {
        true
    }

    fn execute(&mut self, _: &Delivered<'_>) -> Vec<u8> {
        self.0 += 1;
        Vec::new()
    }

    fn query(&self, _: &Query<'_>) -> Option<Vec<u8>> {
        Some(self.0.to_le_bytes().to_vec())
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        vec![self.0.to_le_bytes().to_vec().into()]
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        self.0 = Reader::new(chunks.first().ok_or(Malformed)?).u64()?;
        Ok(())
    }
}

struct World {
    cluster: Guests,
    asker: Asker,
    lie: Lie,
    reads: u64,
    /// By server: a voucher from before the scene.
    old: Vec<Voucher>,
    /// The results that the client has accepted.
    accepted: Vec<u64>,
}

impl World {
    /// The client asks for vouchers, because a query has timed out.
    fn new(lie: Lie) -> World {
        let shape = guests::roomy(N / 2);
        let cluster = Guests::running(shape, guests::config(&shape), || Box::new(Counter(0)));
        let mut asker = Asker::new(N, Micros(0));
        asker.use_vouchers(VoucherKeys::new(CLUSTER, order_keys(CLIENT, N), &Secret::new([7; 32])));
        let mut world = World { cluster, asker, lie, reads: 0, old: vec![], accepted: vec![] };
        for server in 0..N {
            world.step(Input::Status(id(server), &world.cluster.report(server)));
        }
        world.begin_read();
        world.step(Input::Tick);
        // There are more reads than slots.
        let queries = Vec::from_iter((0..2 * SLOTS).map(|_| world.begin_read()));
        for server in [0, 1] {
            world.answer(server, &queries);
        }
        assert_eq!(std::mem::take(&mut world.accepted), [0; 2 * SLOTS], "two servers do not serve");
        world.old = (0..N).map(|server| world.ask_host(server, &queries[0])).collect();
        world
    }

    /// Returns the query that the client sends, if any.
    fn step(&mut self, input: Input<'_>) -> Option<QueryFrame> {
        let mut outputs = Vec::new();
        self.asker.step(self.cluster.now(), input, &mut outputs);
        let mut sent = None;
        for output in outputs {
            match output {
                Output::Send(_, query) => sent = Some(query),
                Output::Done { bytes, .. } => self.accepted.extend(Reader::new(&bytes).u64()),
                Output::AskStatus(_) | Output::Order { .. } => {}
            }
        }
        sent
    }

    fn begin_read(&mut self) -> QueryFrame {
        self.reads += 1;
        let read = Input::Read {
            number: self.reads,
            payload: Vec::new(),
            freshness: Freshness::InOrder,
            in_flight: InFlight::Nothing,
            sequencer: id(0),
        };
        self.step(read).expect("the read is a query")
    }

    /// A correct server answers these queries. Returns its last answer.
    fn answer(&mut self, server: usize, queries: &[QueryFrame]) -> NamedAnswer {
        queries.iter().for_each(|query| self.cluster.query_before_turn(server, CLIENT, query));
        for _ in 0..=queries.len() {
            self.cluster.turn(server);
            self.cluster.hosts.host(server).give_tickets(|_| None);
        }
        let answers = std::mem::take(&mut self.cluster.named_answers);
        assert_eq!(answers.len(), queries.len(), "a guest owes answers");
        for (from, answer) in &answers {
            self.step(Input::Answer(*from, answer.clone()));
        }
        answers[queries.len() - 1].1.clone()
    }

    /// Asks for a voucher in place of the guest.
    fn ask_host(&mut self, server: usize, query: &QueryFrame) -> Voucher {
        let hosts = &mut self.cluster.hosts;
        let nonce = query.split_nonce().0.expect("the query has a nonce");
        let question = [&Party::Client(CLIENT).bytes()[..], &[VOUCHER, 0, 0], &nonce].concat();
        let file = &hosts.servers[server].write;
        for (word, bytes) in (question_word(0)..).zip(question.as_chunks().0) {
            file.store(word, u64::from_le_bytes(*bytes), SeqCst);
        }
        file.store(write::ASKED, file.load(write::ASKED, SeqCst) + 1, SeqCst);
        hosts.host(server).give_tickets(|_| None);
        let first = hosts.shape.geometry(server).answer_word(0);
        let mac =
            std::array::from_fn(|at| hosts.peek(server, first + at / 8).to_le_bytes()[at % 8]);
        Voucher { lengths: hosts.exposed(server).into(), mac }
    }

    /// The liar repeats the answer of a correct server.
    fn echo(&mut self, liar: usize, query: &QueryFrame, truth: NamedAnswer) {
        let fresh = self.ask_host(liar, query);
        let voucher = match self.lie {
            Lie::OwnLengths => Some(fresh),
            Lie::OtherLengths => truth.voucher.map(|it| Voucher { lengths: it.lengths, ..fresh }),
            Lie::OldVoucher => Some(self.old[liar].clone()),
            Lie::NoVoucher => None,
        };
        let answer = NamedAnswer { voucher: voucher.map(Box::new), ..truth };
        self.step(Input::Answer(id(liar), answer));
    }

    /// Server 2 executes another client's write. With the liar's reply, that client believes it.
    fn write(&mut self) {
        self.cluster.send(0, order(N, 2, 1, 1, b"write"));
        self.cluster.settle();
        assert_eq!(self.cluster.status(2).1.0, 1, "the scene has no write");
    }

    fn isolate(&mut self, server: usize) {
        (0..N).for_each(|other| self.cluster.hosts.cut(server, other));
    }

    /// All hosts have the proposal of a write, but only server 2 has its vote. Guest 1 lies.
    fn write_with_hidden_vote(&mut self) {
        self.cluster.kill_guest(1);
        self.cluster.send(0, order(N, 2, 1, 1, b"write"));
        self.cluster.turn(0);
        self.cluster.hosts.admit(0);
        self.cluster.hosts.settle();
        self.isolate(2);
        self.write();
    }

    fn read_after_write(&mut self, correct: usize, liar: usize) {
        let queries = [self.begin_read()];
        let truth = self.answer(correct, &queries);
        self.echo(liar, &queries[0], truth);
        assert!(!self.accepted.contains(&0), "a read has missed a write");
    }
}

fn lagging_host(world: &mut World) {
    world.isolate(1);
    world.write();
    world.read_after_write(1, 0);
}

/// The records reach the correct guest together with the query.
fn lagging_guest(world: &mut World) {
    world.isolate(1);
    world.write();
    world.cluster.hosts.connect_all();
    world.read_after_write(1, 0);
}

fn open_batch(world: &mut World) {
    world.write_with_hidden_vote();
    world.read_after_write(0, 1);
}

/// The liar is the next sequencer, and does not open its term.
fn between_terms(world: &mut World) {
    world.write_with_hidden_vote();
    world.cluster.kill_guest(0);
    for server in [0, 1] {
        let next = Seq(world.cluster.hosts.copied(server, server) + 1);
        world.cluster.forge_at(server, next, &change(0));
    }
    world.cluster.restart_guest(0);
    world.cluster.settle();
    world.read_after_write(0, 1);
}

fn lost_disk(world: &mut World) {
    world.isolate(1);
    world.write();
    world.cluster.kill_host(0);
    world.cluster.hosts.lose(0);
    world.read_after_write(1, 0);
}

/// The liar's disk has dropped synced writes, and no peer has told its host yet (R10).
fn unconfirmed_disk(world: &mut World) {
    world.isolate(1);
    world.write();
    world.cluster.kill_host(0);
    world.cluster.hosts.servers[0] = world.cluster.hosts.server(0);
    world.cluster.hosts.poke(0, read::UNCONFIRMED, |_| 1);
    world.read_after_write(1, 0);
}

/// The liar backs the second read before a write, and the first one after it.
fn swapped_reads(world: &mut World) {
    let first = [world.begin_read()];
    let second = [world.begin_read()];
    let old = world.answer(1, &second);
    world.echo(0, &second[0], old);
    world.write();
    let new = world.answer(2, &first);
    world.echo(0, &first[0], new);
    assert!(world.accepted.is_sorted(), "a read is older than the one before it");
}

/// Runs one seed.
pub fn run(seed: u64, _: &Options) -> Report {
    crate::guarded(seed, || {
        let case = (seed % SEEDS) as usize;
        let mut world = World::new(LIES[case % LIES.len()]);
        SCENES[case / LIES.len()](&mut world);
        let is_accused = (0..N).any(|server| world.asker.ignored(id(server)).wrong > 0);
        assert!(!is_accused, "a voucher that does not fit was counted as a wrong answer");
        Report { seed, delivered: world.cluster.status(2).1.0, ..Report::default() }
    })
}
