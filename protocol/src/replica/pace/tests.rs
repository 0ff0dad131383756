use super::*;

const ROUND: Micros = Micros(100);
const LONG: Micros = Micros(100_000);
const CHANGE: Micros = Micros::from_ms(600);

/// One backup of a three-server cluster, which judges its sequencers.
struct Story {
    pace: Pace,
    now: Micros,
}

impl Story {
    fn new() -> Story {
        Story { pace: Pace::of(1, 4, CHANGE), now: Micros::from_ms(1_000) }
    }

    /// Each client's requests wait so long, four times a second, for so long. Whether the sequencer
    /// is found to be slow; then another takes its place.
    fn is_slow_for(&mut self, waits: &[Micros], seconds: u64) -> bool {
        for _ in 0..4 * seconds {
            self.now = self.now.plus(Micros::from_ms(250));
            self.pace.on_own_record(self.now);
            for (wait, client) in waits.iter().zip(0..) {
                self.pace.record_wait(self.now, ClientId(client), wait.0 as i64, ROUND.0);
            }
            if self.pace.is_slow(self.now) {
                self.pace.on_left();
                self.pace.on_term(self.now);
                return true;
            }
        }
        false
    }

    fn is_slow(&mut self, waits: &[Micros]) -> bool {
        self.is_slow_for(waits, 20)
    }

    /// A request of `bytes` that is sent, proposed `wait` later, and delivered at once. Its client
    /// says so.
    fn order(&mut self, number: u64, wait: Micros, bytes: usize) {
        let sent = self.now;
        self.now = sent.plus(wait);
        self.pace.on_act(self.now, false);
        self.pace.on_proposal(self.now, Batch(number));
        let before = self.pace.done();
        let client = ClientId(number as u32 % 4);
        self.pace.on_delivery(client, OrderNumber(number), (bytes, false, false));
        self.pace.on_batch(Batch(number), before);
        let ago = self.now.since(sent);
        self.pace.on_sent(self.now, client, OrderNumber(number), ago);
    }
}

#[test]
fn p7_an_order_may_wait_for_a_while() {
    let all = |times: u64| Story::new().is_slow(&[Micros(times * ROUND.0 / 10); 3]);
    assert!(!all(19) && all(21));
    // A single one may wait for longer, if others do not.
    let one = |times: u64| Story::new().is_slow(&[Micros(times * ROUND.0 / 10), ROUND, ROUND]);
    assert!(!one(39) && one(41));
}

#[test]
fn p7_a_client_that_is_starved_is_heard() {
    assert!(Story::new().is_slow(&[LONG, ROUND, ROUND]));
    assert!(Story::new().is_slow(&[LONG]));
}

#[test]
fn p7_a_few_stalls_make_no_sequencer_slow() {
    let mut story = Story::new();
    for _ in 0..5 {
        for wait in [200_000, 100, 80_000] {
            story.now = story.now.plus(Micros::from_ms(50));
            (0..3).for_each(|c| story.pace.record_wait(story.now, ClientId(c), wait, ROUND.0));
        }
        assert!(!story.is_slow(&[ROUND; 3]));
    }
}

/// A guest that starts again reads all that earlier ones left, however long ago, within a moment.
#[test]
fn p7_a_restart_brings_back_no_term_that_is_forgiven() {
    let day = Micros::from_ms(86_400_000);
    let after = |age: Micros| {
        let mut story = Story::new();
        story.now = day.plus(day);
        story.pace.on_own_record(Micros(story.now.0 - age.0));
        (0..9).for_each(|_| story.pace.on_left());
        let from = story.now;
        assert!(story.is_slow_for(&[LONG; 3], 2_000));
        story.now.since(from)
    };
    let (fresh, old) = (after(Micros(0)), after(day));
    assert!(old < Micros::from_ms(5_000) && fresh > Micros::from_ms(300_000), "{old:?} {fresh:?}");
}

/// Clients speak the less often the more there are.
#[test]
fn p7_one_of_many_clients_that_is_starved_is_heard() {
    for clients in [100, 1_000, 4_096] {
        let (every, mut now) = (note_every(clients as usize), Micros::from_ms(1_000));
        let mut pace = Pace::of(1, clients, CHANGE);
        let words = (0..20 * u64::from(clients)).find(|word| {
            now = now.plus(Micros(every.0 / u64::from(clients)));
            let client = ClientId((word % u64::from(clients)) as u32);
            let wait = if client.0 == 7 { LONG } else { ROUND };
            pace.record_wait(now, client, wait.0 as i64, ROUND.0);
            pace.is_slow(now)
        });
        assert!(words.is_some(), "{clients} clients");
    }
}

/// More batches than a correct sequencer has in flight look as if the reader had been away: whoever
/// sends them in one burst must not be forgiven that.
#[test]
fn p7_no_sequencer_may_hide_in_a_burst() {
    assert!(shared_registers::cluster::Limits::default().window <= PIPELINE);
}

/// Counts the changes that lying clients cause in six hours, and in the worst hour. One, most or
/// all clients lie, always or with calm terms in between.
#[test]
fn p7_whoever_lies_makes_few_changes() {
    for (lies, calm) in [(1, 0), (2, 0), (3, 0), (2, 3), (3, 20)] {
        let waits: Vec<_> = (0..3).map(|c| if c < lies { LONG } else { ROUND }).collect();
        let (mut story, mut changes) = (Story::new(), Vec::new());
        while story.now < Micros::from_ms(6 * 3_600_000) {
            if story.is_slow_for(&waits, 60) {
                changes.push(story.now);
                assert!(!story.is_slow_for(&[ROUND; 3], calm));
            }
        }
        let within = |from: &Micros| {
            changes.iter().filter(|at| *at >= from && at.since(*from).0 < 3_600_000_000).count()
        };
        let dearest = changes.iter().map(within).max().unwrap();
        println!("{lies} lie, {calm} s calm: {} in six hours, {dearest} in one", changes.len());
        assert!(changes.len() <= 45 && dearest <= 13, "{} {dearest}", changes.len());
    }
}

#[test]
fn p7_proposals_that_a_snapshot_already_holds_do_not_count() {
    let mut story = Story::new();
    story.pace.round = Some(ROUND.0);
    let sent = story.now;
    // The snapshot that it started from already holds these three.
    (1..=3).for_each(|batch| story.pace.on_proposal(sent.plus(ROUND), Batch(batch)));
    (4..=100).for_each(|number| story.order(number, ROUND, 100));
    let (read, fair) = story.pace.fair_wait(sent, ClientId(0), OrderNumber(100)).unwrap();
    assert_eq!(read, story.now);
    assert!((ROUND.0..10 * ROUND.0).contains(&fair), "{fair}");
}

#[test]
fn p7_what_is_proposed_meanwhile_takes_its_time() {
    for (bytes, slow) in [(0, true), (256 << 10, false)] {
        let mut story = Story::new();
        story.pace.round = Some(ROUND.0);
        let found = (1..2_000).any(|number| {
            story.order(number, Micros::from_ms(15), bytes);
            story.pace.is_slow(story.now)
        });
        assert_eq!(found, slow, "{bytes} bytes");
    }
}

/// There is always work for others that went before, more than is remembered.
#[test]
fn p7_a_busy_sequencer_may_not_starve_a_client() {
    for (starved, slow) in [(300, true), (50, true), (1, false)] {
        let mut story = Story::new();
        story.pace.round = Some(ROUND.0);
        let (mut order, mut found) = (0, false);
        for batch in 1..=60_000 {
            story.now = story.now.plus(Micros(160));
            story.pace.on_act(story.now, false);
            story.pace.on_proposal(story.now, Batch(batch));
            let before = story.pace.done();
            for _ in 0..16 {
                order += 1;
                let client = ClientId(order as u32 % 4);
                story.pace.on_delivery(client, OrderNumber(order), (0, false, false));
            }
            story.pace.on_batch(Batch(batch), before);
            let client = ClientId(order as u32 % 4);
            let ago = Micros::from_ms(if client.0 == 0 { starved } else { 1 });
            story.pace.on_sent(story.now, client, OrderNumber(order), ago);
            order += 1; // Another client is last in the next batch.
            story.pace.on_delivery(
                ClientId(order as u32 % 4),
                OrderNumber(order),
                (0, false, false),
            );
            found |= story.pace.is_slow(story.now);
        }
        assert_eq!(found, slow, "{starved} ms");
    }
}

#[test]
fn p7_no_round_is_learnt_from_who_was_away() {
    let mut story = Story::new();
    let mut number = 0;
    let mut next = |story: &mut Story, votes_after: Micros| {
        number += 1;
        story.order(number, ROUND, 0);
        story.now = story.now.plus(votes_after);
        story.pace.on_votes(story.now, Batch(number));
        story.now = story.now.plus(Micros::from_ms(50));
    };
    (0..10).for_each(|_| next(&mut story, ROUND));
    assert_eq!(story.pace.round, Some(ROUND.0));
    // Another backup was.
    next(&mut story, Micros(CHANGE.0 + 1));
    assert_eq!(story.pace.round, Some(ROUND.0));
    // This one was: it reads at once what came in the meantime.
    for batch in 100..200 {
        story.pace.on_proposal(story.now, Batch(batch));
    }
    assert!(story.pace.proposals.iter().rev().take(100).all(|proposal| proposal.late));
    assert!(!story.pace.is_timing_round());
    // And nobody's late votes outlast the term.
    story.pace.on_term(story.now);
    assert_eq!(story.pace.round, None);
}

#[test]
fn p7_nothing_counts_that_waited_while_nobody_could_propose() {
    let mut story = Story::new();
    story.pace.round = Some(ROUND.0);
    let sent = story.now;
    story.now = sent.plus(LONG);
    story.pace.on_act(story.now, true);
    story.order(1, ROUND, 0);
    story.pace.heard.fill(Micros(0));
    let ago = story.now.since(sent);
    let before = story.pace.waits.len();
    story.pace.on_sent(story.now, ClientId(0), OrderNumber(1), ago);
    assert_eq!(story.pace.waits.len(), before);
}

#[test]
fn y4_an_echo_that_counted_dates_the_round_and_the_wait_back() {
    for (sync, charged) in [(ROUND, Micros(0)), (LONG, LONG.since(ROUND))] {
        let Story { mut pace, now: written } = Story::new();
        pace.round = Some(ROUND.0);
        let original = written.plus(sync);
        pace.on_proposal(original, Batch(1));
        pace.on_counted_echo(written, Batch(1));
        assert_eq!(pace.timed, Some((Batch(1), written)));
        assert_eq!(pace.proposals[0].read, written.plus(charged));
    }
}

#[test]
fn p7_a_burst_of_empty_batches_excuses_no_earlier_batch() {
    let mut story = Story::new();
    story.order(1, LONG, 0);
    story.pace.on_act(story.now, false);
    for batch in (2..=PIPELINE + 2).map(Batch) {
        story.pace.on_proposal(story.now, batch);
        story.pace.on_batch(batch, story.pace.done());
    }
    let kept: Vec<_> = story.pace.proposals.iter().map(|kept| (kept.batch, kept.late)).collect();
    assert_eq!(kept, [(Batch(1), false)]);
}

#[test]
fn y4_the_wait_ends_with_the_offer_unless_the_original_is_over_a_round_later() {
    for (sync, charged) in [(ROUND, Micros(0)), (LONG, LONG.since(ROUND))] {
        let Story { mut pace, now } = Story::new();
        pace.on_proposal(now, Batch(1));
        pace.on_votes(now.plus(ROUND), Batch(1));
        pace.on_proposal(now.plus(sync), Batch(1));
        assert_eq!(pace.round, Some(ROUND.0));
        assert_eq!(Vec::from_iter(pace.proposals.iter().map(|it| it.read)), [now.plus(charged)]);
    }
}
