//! The attacks of Byzantine guests, as data. The functions here take a seeded generator and return
//! the strategies of each guest. A strategy is an attack and the condition for using it.
//!
//! A Byzantine guest runs a correct replica and deviates only where its strategies say, so it keeps
//! taking part in the protocol. A single attack rarely does harm. [`draw`] and [`break_in`]
//! therefore combine related attacks, such as a last-moment proposal and a retracted vote.

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{ClientId, Micros, OrderNumber, ServerId};

/// When a strategy is active. The condition is evaluated on every occasion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Never. The strategy is present but disabled.
    Never,
    /// Always.
    Always,
    /// With this probability, in thousandths.
    Chance(u32),
    /// From this delivery on.
    FromOrder(OrderNumber),
    /// From the first moment to the second, by the guest's clock, counted from its start.
    Between(Micros, Micros),
}

/// How a request is forged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forgery {
    /// Its MAC is noise.
    WrongMac,
    /// It is another client's, with the MAC of a real request.
    OtherClient,
    /// Its payload is altered.
    Altered,
    /// All of it is right but its digest.
    Misnamed,
    /// It uses the leaked keys of a lying client. No other server has received it.
    Accomplice,
    /// Its payload is altered, and it is signed with noise.
    Signature,
}

/// The evidence that a Byzantine opening cites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Citing {
    /// Valid CHANGEs, chosen to give the lowest possible base.
    CherryPicked,
    /// One too few.
    Few,
    /// One writer's CHANGE as often as needed.
    OneWriter,
    /// One that was not seen yet, at the position where it will probably be.
    Unseen,
    /// Those of an earlier term.
    OtherTerm,
    /// CHANGEs of a later term. The guest opens its term only after others have left it.
    Jumped,
    /// Random positions.
    Random,
}

/// How a client is lied to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
    /// Replies with other bytes, and their digest.
    Reply,
    /// Replies and deliveries with a wrong digest.
    Digest,
    /// Replies with an implausibly high term.
    Term,
    /// Replies to requests that were not delivered.
    TooSoon,
    /// Invented deliveries.
    Delivery,
    /// REFUSED for every request.
    Refused,
    /// STALE for every request.
    Stale,
    /// TOO_OLD for every subscription.
    TooOld,
    /// SIGN for every request.
    Sign,
}

/// How the write file is abused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Abuse {
    /// The head moves before the frame's bytes are there.
    Torn,
    /// A frame whose length lies.
    Length,
    /// A published frame is overwritten: before the host reads it, between two reads, or after the
    /// host has consumed it.
    Rewrite,
    /// Frames for positions that were filled, or that are far away.
    Number,
    /// A flood of useless frames.
    Flood,
    /// Random words everywhere, the header included.
    Noise,
}

/// What is wrong with a claim of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimLie {
    /// The digest is wrong. Colluding guests claim the same one.
    Digest,
    /// Its cut is too early.
    Early,
    /// Its cut is that of a later record.
    Later,
    /// Its cut is far beyond what its record has seen.
    Unseen,
    /// It copies a colluding guest's claim, even if its own host has not reached the cut.
    Told,
    /// A flood of claims with increasing cuts and random batches.
    Many,
}

/// How a source falsifies a snapshot piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceLie {
    /// One bit is flipped.
    Altered,
    /// All bytes are random.
    Noise,
    /// It ends too soon.
    Truncated,
    /// It never ends.
    Endless,
    /// The source stops answering, possibly after the first piece.
    Silent,
    /// It is said to be gone.
    Gone,
}

/// Which records, all ignored by readers, a sequencer writes before a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decoy {
    /// The same proposal with other high bits in its numbers. Its offer has the same word (Y3).
    SameOffer,
    /// Proposals, votes, beats, claims and ECHOs, with numbers at the edges of each field.
    Edges,
}

/// A way in which a Byzantine guest deviates from the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attack {
    /// Writes and sends nothing.
    Silent,
    /// Delays every write by slightly less than the timeout.
    Slow,
    /// Two correct replicas behind one register, each with the requests of half of the clients.
    Twin,
    /// Votes in terms that are over, or have not begun.
    VoteOtherTerm,
    /// Goes on voting in a term after its own CHANGE.
    VoteAfterChange,
    /// Votes for batches that it cannot have seen.
    VoteUnseen,
    /// Votes for a chain that does not exist.
    VoteWrongChain,
    /// Takes a vote back by voting for less.
    VoteFalling,
    /// Proposes forged requests among real ones.
    Forge(Forgery),
    /// Proposes a request twice in one batch.
    Repeat,
    /// Proposes what was delivered long ago.
    Replay,
    /// Proposes a batch's requests backwards.
    Reorder,
    /// Leaves out a batch number.
    SkipBatch,
    /// Proposes a batch number again, with other requests, once somebody has voted for it.
    RepeatBatch,
    /// Proposes far more batches than V2's window lets it.
    Overrun,
    /// Opens its term a second time.
    Reopen,
    /// Proposes in a term that it has left, or that all others have left.
    ProposeLate,
    /// Proposes nothing until another server leaves the term, and then proposes at once.
    Hesitate,
    /// Shares each batch with the colluding guests before proposing it.
    Announce,
    /// Proposes no request of this client.
    Starve(ClientId),
    /// CHANGEs as soon as a term begins.
    ChangeEarly,
    /// CHANGEs of terms far ahead.
    ChangeJump,
    /// Never a CHANGE.
    ChangeNever,
    /// Votes, and leaves the term once that vote has committed a batch and another server has left.
    Turncoat,
    /// Opens its terms at the first moment, citing this.
    Cite(Citing),
    /// Lies to clients.
    Lie(Lie),
    /// Abuses the write file.
    Abuse(Abuse),
    /// Makes false checkpoint claims.
    Claim(ClaimLie),
    /// Serves false snapshots.
    Source(SourceLie),
    /// Echoes whatever its host offers of any peer, whichever term it is in.
    EchoAnything,
    /// Echoes an offer once another server has left the term, and again in each later term.
    EchoLate,
    /// Puts a proposal of its own making into an ECHO.
    ForgeEcho,
    /// Forwards requests altered.
    Garble,
    /// Refuses client connections, so it receives only forwarded requests.
    Refuse,
    /// Delays every proposal by this time.
    Delay(Micros),
    /// Writes decoys before each proposal, and before any delay of that proposal.
    Decoy(Decoy),
    /// Delays the requests of one client, or of all clients, by this time. Forwarded requests are
    /// not delayed, because other servers know of them.
    Neglect(Option<ClientId>, Micros),
}

/// An attack and the condition for using it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Strategy {
    /// The attack.
    pub attack: Attack,
    /// When the attack is active.
    pub when: When,
}

/// The basic attacks. [`add_delays`], [`add_checkpoint_lies`] and [`add_framing`] add others.
pub fn all() -> Vec<Attack> {
    let mut all = vec![
        Attack::Silent,
        Attack::Slow,
        Attack::Twin,
        Attack::VoteOtherTerm,
        Attack::VoteAfterChange,
        Attack::VoteUnseen,
        Attack::VoteWrongChain,
        Attack::VoteFalling,
        Attack::Repeat,
        Attack::Replay,
        Attack::Reorder,
        Attack::SkipBatch,
        Attack::RepeatBatch,
        Attack::Overrun,
        Attack::Reopen,
        Attack::ProposeLate,
        Attack::Hesitate,
        Attack::Announce,
        Attack::Starve(ClientId(0)),
        Attack::ChangeEarly,
        Attack::ChangeJump,
        Attack::ChangeNever,
        Attack::Turncoat,
    ];
    all.extend(FORGERIES.map(Attack::Forge));
    all.extend(CITINGS.map(Attack::Cite));
    all.extend(LIES.map(Attack::Lie));
    all.extend(ABUSES.map(Attack::Abuse));
    all
}

const FORGERIES: [Forgery; 5] = [
    Forgery::WrongMac,
    Forgery::OtherClient,
    Forgery::Altered,
    Forgery::Misnamed,
    Forgery::Accomplice,
];
const CITINGS: [Citing; 7] = [
    Citing::CherryPicked,
    Citing::Few,
    Citing::OneWriter,
    Citing::Unseen,
    Citing::OtherTerm,
    Citing::Jumped,
    Citing::Random,
];
const LIES: [Lie; 8] = [
    Lie::Reply,
    Lie::Digest,
    Lie::Term,
    Lie::TooSoon,
    Lie::Delivery,
    Lie::Refused,
    Lie::Stale,
    Lie::TooOld,
];
const ABUSES: [Abuse; 6] =
    [Abuse::Torn, Abuse::Length, Abuse::Rewrite, Abuse::Number, Abuse::Flood, Abuse::Noise];

/// See [`ClaimLie`].
pub const CLAIM_LIES: [ClaimLie; 6] = [
    ClaimLie::Digest,
    ClaimLie::Early,
    ClaimLie::Later,
    ClaimLie::Unseen,
    ClaimLie::Told,
    ClaimLie::Many,
];
/// See [`SourceLie`].
pub const SOURCE_LIES: [SourceLie; 6] = [
    SourceLie::Altered,
    SourceLie::Noise,
    SourceLie::Truncated,
    SourceLie::Endless,
    SourceLie::Silent,
    SourceLie::Gone,
];

/// Ways to be a slow sequencer.
pub const DELAYS: [Attack; 5] = [
    Attack::Refuse,
    Attack::Delay(Micros::from_ms(3)),
    Attack::Delay(Micros::from_ms(50)),
    Attack::Neglect(Some(ClientId(0)), Micros::from_ms(30)),
    Attack::Neglect(None, Micros::from_ms(30)),
];

/// Makes some Byzantine guests also delay requests. Uses a separate generator.
pub fn add_delays(rng: &mut ChaCha8Rng, guests: &mut [Option<Vec<Strategy>>]) {
    for strategies in guests.iter_mut().flatten() {
        if rng.random_bool(0.2) {
            let (attack, some) = (pick(rng, &DELAYS), When::Chance(rng.random_range(50..=500)));
            let when = if rng.random_bool(0.5) { When::Always } else { some };
            strategies.push(Strategy { attack, when });
        }
    }
}

/// Makes some Byzantine guests also write decoys, so that those meet all other faults. Uses a
/// separate generator.
pub fn add_decoys(rng: &mut ChaCha8Rng, guests: &mut [Option<Vec<Strategy>>]) {
    for strategies in guests.iter_mut().flatten() {
        if rng.random_bool(0.15) {
            strategies.push(Strategy { attack: pick(rng, &DECOYS), when: draw_when(rng) });
        }
    }
}

/// See [`add_decoys`].
const DECOYS: [Attack; 2] = [Attack::Decoy(Decoy::SameOffer), Attack::Decoy(Decoy::Edges)];

/// Makes Byzantine guests also lie about checkpoints and snapshots. Uses a separate generator: see
/// [`Plan::draw`](crate::plan::Plan::draw).
pub fn add_checkpoint_lies(rng: &mut ChaCha8Rng, guests: &mut [Option<Vec<Strategy>>]) {
    let several = guests.iter().flatten().count() > 1;
    let together = match several && rng.random_bool(0.5) {
        true => ClaimLie::Told,
        false => pick(rng, &CLAIM_LIES),
    };
    let agree = rng.random_bool(0.5);
    for strategies in guests.iter_mut().flatten() {
        if rng.random_bool(0.6) {
            let claim = if agree { together } else { pick(rng, &CLAIM_LIES) };
            strategies.extend(always([Attack::Claim(claim)]));
        }
        if rng.random_bool(0.8) {
            // Nearly valid data exercises the most checks.
            let altered = rng.random_bool(0.4);
            let lie = if altered { SourceLie::Altered } else { pick(rng, &SOURCE_LIES) };
            strategies.extend(always([Attack::Source(lie)]));
        }
    }
}

/// Makes Byzantine guests also frame honest clients and forge signatures (section 7). Uses a
/// separate generator.
pub fn add_framing(rng: &mut ChaCha8Rng, guests: &mut [Option<Vec<Strategy>>]) {
    for strategies in guests.iter_mut().flatten() {
        for attack in FRAMINGS {
            if rng.random_bool(0.3) {
                strategies.extend(always([attack]));
            }
        }
    }
}

/// See [`add_framing`].
const FRAMINGS: [Attack; 3] =
    [Attack::Forge(Forgery::Signature), Attack::Lie(Lie::Sign), Attack::Garble];

fn always(attacks: impl IntoIterator<Item = Attack>) -> Vec<Strategy> {
    attacks.into_iter().map(|attack| Strategy { attack, when: When::Always }).collect()
}

fn pick<T: Copy>(rng: &mut ChaCha8Rng, from: &[T]) -> T {
    from[rng.random_range(0..from.len())]
}

fn draw_when(rng: &mut ChaCha8Rng) -> When {
    match rng.random_range(0..10) {
        0..=3 => When::Always,
        4..=6 => When::Chance(rng.random_range(1..=500)),
        7 => When::FromOrder(OrderNumber(rng.random_range(1..=60))),
        8 => {
            let from = rng.random_range(0..8_000_000);
            When::Between(Micros(from), Micros(from + rng.random_range(0..4_000_000)))
        }
        _ => When::Never,
    }
}

/// A random combination of attacks.
fn mixture(rng: &mut ChaCha8Rng) -> Vec<Strategy> {
    let all = all();
    let attacks = rng.random_range(1..=5);
    (0..attacks).map(|_| Strategy { attack: pick(rng, &all), when: draw_when(rng) }).collect()
}

/// A guest that attacks the end of a term. Its vote commits a batch after another server has left
/// the term. It then retracts the vote as far as the rules allow.
fn traitor(rng: &mut ChaCha8Rng) -> Vec<Strategy> {
    let mut attacks = vec![Attack::Turncoat];
    if rng.random_bool(0.5) {
        attacks.extend([Attack::Hesitate, Attack::Reorder]);
    }
    let ways = [
        Attack::VoteFalling,
        Attack::VoteOtherTerm,
        Attack::VoteAfterChange,
        Attack::ProposeLate,
        Attack::ChangeJump,
        Attack::Reorder,
    ];
    attacks.push(pick(rng, &ways));
    attacks.push(Attack::Cite(pick(rng, &CITINGS)));
    always(attacks)
}

/// A faulty sequencer. It may also leave terms early, so that its turn comes again.
fn sequencer(rng: &mut ChaCha8Rng) -> Vec<Strategy> {
    let ways = [
        Attack::Forge(pick(rng, &FORGERIES)),
        Attack::Repeat,
        Attack::Replay,
        Attack::Reorder,
        Attack::SkipBatch,
        Attack::RepeatBatch,
        Attack::Overrun,
        Attack::Reopen,
        Attack::ProposeLate,
        Attack::Starve(ClientId(rng.random_range(0..3))),
    ];
    let mut strategies = always([pick(rng, &ways), pick(rng, &ways)]);
    if rng.random_bool(0.5) {
        let chance = When::Chance(rng.random_range(20..=500));
        strategies.iter_mut().for_each(|strategy| strategy.when = chance);
    }
    if rng.random_bool(0.3) {
        strategies.extend(always([Attack::ChangeEarly, Attack::ProposeLate]));
    }
    strategies
}

/// A guest that leaves every term at once and keeps acting in it.
fn early_leaver(rng: &mut ChaCha8Rng) -> Vec<Strategy> {
    let mut attacks = vec![Attack::ChangeEarly, Attack::VoteAfterChange, Attack::ProposeLate];
    attacks.push(Attack::Cite(pick(rng, &CITINGS)));
    always(attacks)
}

/// A guest that opens its terms with chosen evidence, possibly twice.
fn opener(rng: &mut ChaCha8Rng) -> Vec<Strategy> {
    let mut attacks = vec![Attack::Cite(pick(rng, &CITINGS))];
    if rng.random_bool(0.5) {
        attacks.push(Attack::Turncoat);
    }
    if rng.random_bool(0.3) {
        attacks.push(Attack::Reopen);
    }
    always(attacks)
}

/// Draws what a Byzantine guest does on its own.
pub fn draw(rng: &mut ChaCha8Rng) -> Vec<Strategy> {
    match rng.random_range(0..14) {
        0..=1 => mixture(rng),
        2..=3 => always([pick(rng, &all())]),
        4..=5 => traitor(rng),
        6..=8 => sequencer(rng),
        9 => early_leaver(rng),
        10..=12 => opener(rng),
        _ => always([pick(rng, &[Attack::Silent, Attack::Slow, Attack::Twin])]),
    }
}

/// Draws what `count` guests do together. They share a [`Script`](super::script::Script).
fn collusion(rng: &mut ChaCha8Rng, count: usize) -> Vec<Vec<Strategy>> {
    match rng.random_range(0..4) {
        // Votes for future proposals that only the colluding guests know.
        0 => {
            let first = always([Attack::Announce, Attack::Turncoat]);
            let other = always([Attack::VoteUnseen, Attack::Turncoat]);
            (0..count).map(|i| if i == 0 { first.clone() } else { other.clone() }).collect()
        }
        // The old sequencer proposes at the last moment, the next one cites what suits it.
        1 => {
            let citing = pick(rng, &CITINGS);
            let first = always([Attack::Hesitate, Attack::Reorder, Attack::Turncoat]);
            let other = always([Attack::Turncoat, Attack::Cite(citing)]);
            (0..count).map(|i| if i == 0 { first.clone() } else { other.clone() }).collect()
        }
        2 => {
            let all = traitor(rng);
            (0..count).map(|_| all.clone()).collect()
        }
        _ => {
            let all = always([Attack::Lie(pick(rng, &LIES)), Attack::Lie(pick(rng, &LIES))]);
            (0..count).map(|_| all.clone()).collect()
        }
    }
}

/// Draws up to `f` Byzantine guests and their strategies.
pub fn break_in(rng: &mut ChaCha8Rng, f: usize) -> Vec<Option<Vec<Strategy>>> {
    let n = 2 * f + 1;
    let mut guests = vec![None; n];
    let count = rng.random_range(0..=f);
    // Prefer neighbours, because terms pass from one server to the next. Prefer low numbers,
    // because those servers become sequencer in every run.
    let first = if rng.random_bool(0.5) { rng.random_range(0..2) } else { rng.random_range(0..n) };
    let neighbours = rng.random_bool(0.5);
    let mut members: Vec<usize> = Vec::new();
    while members.len() < count {
        let near = neighbours || members.is_empty();
        let next = if near { (first + members.len()) % n } else { rng.random_range(0..n) };
        if !members.contains(&next) {
            members.push(next);
        }
    }
    let together = count >= 2 && rng.random_bool(0.6);
    let drawn = match together {
        true => collusion(rng, count),
        false => (0..count).map(|_| draw(rng)).collect(),
    };
    for (member, strategies) in members.into_iter().zip(drawn) {
        guests[member] = Some(strategies);
    }
    guests
}

/// For tests: of `n` guests, only `who` is Byzantine, and these attacks are always active.
pub fn only(n: usize, who: ServerId, attacks: &[Attack]) -> Vec<Option<Vec<Strategy>>> {
    let mut guests = vec![None; n];
    guests[who.index()] = Some(always(attacks.iter().copied()));
    guests
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn every_deed_is_drawn_sooner_or_later_and_never_by_more_than_f() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut missing = all();
        missing.extend(CLAIM_LIES.map(Attack::Claim));
        missing.extend(SOURCE_LIES.map(Attack::Source));
        missing.extend(FRAMINGS);
        missing.extend(DELAYS);
        missing.extend(DECOYS);
        for round in 0..3000 {
            let f = 1 + round % 3;
            let mut guests = break_in(&mut rng, f);
            add_checkpoint_lies(&mut rng, &mut guests);
            add_framing(&mut rng, &mut guests);
            add_delays(&mut rng, &mut guests);
            add_decoys(&mut rng, &mut guests);
            assert_eq!(guests.len(), 2 * f + 1);
            assert!(guests.iter().flatten().count() <= f);
            for strategy in guests.into_iter().flatten().flatten() {
                missing.retain(|attack| *attack != strategy.attack);
            }
        }
        assert_eq!(missing, []);
    }
}
