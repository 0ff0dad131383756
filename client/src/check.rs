//! A test for an application of your own, which runs without a cluster (J10).
//!
//! An application that is not deterministic, or that leaves state out of its snapshot, works in a
//! short trial. It stops a cluster much later, when the guests (the processes that run it on each
//! server) compare snapshots or one of them restarts. [`check`] finds such faults by differential
//! testing: one instance keeps running, as a healthy guest does, and the other restarts before
//! every request. Both must give the same replies and snapshots at every step.
//!
//! `docs/internals/protocol` has the rules that labels such as J10 name, and a glossary.

mod damage;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use protocol::application::{Application, Bytes, Delivered, Query};
use shared_registers::crypto::Digest;
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber};

use self::damage::Damage;
use crate::limits::DAMAGED_COPIES;

/// The second instance runs this much later, so that even a clock in whole seconds differs.
const CLOCK_GAP: Duration = Duration::from_secs(1);
/// The delivery time before the first request, in September 2020. Any constant would do.
const START: Micros = Micros(1_600_000_000_000_000);
/// The delivery time and the lease clock advance by this much with each request.
const REQUEST_GAP: Micros = Micros::from_ms(10);
/// A failure message shows this many bytes of a request, a reply or a chunk.
const SHOWN_BYTES: usize = 100;

const BE_DETERMINISTIC: &str = "Use `BTreeMap` and `BTreeSet` in place of `HashMap` and \
    `HashSet`, and `Delivered::time` in place of a clock. Use no random numbers and no static \
    variables.";
const KEEP_ALL_STATE: &str = "Let `snapshot` write all of the state, and let `restore` read \
    all of it back.";

/// Tests that an application can be replicated. Call it in a `#[test]`, with requests that reach
/// each of your rules and leave several entries in each of your collections.
///
/// Two instances from `new` execute the requests in their order, as client 0. They then execute
/// damaged copies of each request, and the request itself as clients 1 and 2. Each payload is also
/// given to [`Application::query`]. The second instance is rebuilt from its own snapshot before
/// each request. It runs a second after the first, so the call takes at least that long. The same
/// arguments always give the same requests.
///
/// ```
/// use client::application::{KeyValue, check};
///
/// check(KeyValue::default, &["a request", "another request"]);
/// ```
///
/// The check cannot notice what never shows in a reply or a snapshot during its run, such as a
/// time-out of a minute by the machine's clock.
///
/// # Panics
///
/// At the first reply or chunk that differs between the instances, and if the application panics
/// or refuses its own snapshot. The message names the request, and says what to change.
#[track_caller]
pub fn check<A: Application>(new: impl Fn() -> A, requests: &[impl AsRef<[u8]>]) {
    let requests: Vec<&[u8]> = requests.iter().map(AsRef::as_ref).collect();
    assert!(!requests.is_empty(), "there is nothing to check; give requests that change the state");
    if let Err(fault) = compare_instances(&new, &steps(&requests)) {
        panic!("{fault}");
    }
}

/// One request that both instances execute.
struct Step<'a> {
    /// The index of `original` in the developer's list.
    index: usize,
    original: &'a [u8],
    damage: Option<Damage>,
    client: ClientId,
}

/// Lists all that the instances execute. The developer's requests come first, because a damaged
/// copy may change what later ones do.
fn steps<'a>(requests: &[&'a [u8]]) -> Vec<Step<'a>> {
    let step = |index: usize, damage, client| Step {
        index,
        original: requests[index],
        damage,
        client: ClientId(client),
    };
    let mut steps: Vec<_> = (0..requests.len()).map(|index| step(index, None, 0)).collect();
    let copies_per_request = DAMAGED_COPIES.div_ceil(requests.len());
    for (index, request) in requests.iter().enumerate() {
        let damages = damage::all_for(request);
        // In a long list, each request gets a sample. The offset varies the kinds among them.
        let stride = damages.len().div_ceil(copies_per_request);
        let sample = damages.into_iter().skip(index % stride).step_by(stride);
        steps.extend(sample.map(|damage| step(index, Some(damage), 0)));
        steps.extend([1, 2].map(|client| step(index, None, client)));
    }
    steps
}

impl Step<'_> {
    fn payload(&self) -> Vec<u8> {
        match &self.damage {
            Some(damage) => damage.apply(self.original),
            None => self.original.to_vec(),
        }
    }

    /// Makes the calls that a guest makes for a read and for an ordered request.
    fn run(&self, application: &mut impl Application, order: u64) -> Result<Effects, String> {
        let (payload, client) = (&self.payload(), self.client);
        let message = Delivered {
            order: OrderNumber(order),
            id: OrderId { client, session: START.0, count: order },
            time: Micros(START.0 + order * REQUEST_GAP.0),
            payload,
        };
        let answers = catch(|| {
            let read = application.query_shared(&Query::new(client, payload, Micros(0)));
            application.advance(REQUEST_GAP.0);
            (read, application.execute(&message))
        });
        let (read, reply) = answers.map_err(|panic| {
            format!(
                "the application panicked at {self}: {panic}\nAny client can send any bytes, and \
                 a panic stops all guests. Reply with an error instead, and use checked arithmetic."
            )
        })?;
        let chunks = catch(|| application.snapshot())
            .map_err(|panic| format!("`snapshot` panicked after {self}: {panic}"))?;
        Ok(Effects { read, reply, chunks })
    }
}

impl fmt::Display for Step<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.damage.is_some() {
            write!(f, "{}, a damaged copy of ", Excerpt::of(&self.payload()))?;
        }
        write!(f, "requests[{}] = {}", self.index, Excerpt::of(self.original))?;
        if self.client != ClientId(0) {
            write!(f, ", sent again by client {}", self.client)?;
        }
        Ok(())
    }
}

/// What an instance answered to a step, and its snapshot afterwards.
struct Effects {
    read: Option<Bytes>,
    reply: Vec<u8>,
    chunks: Vec<Bytes>,
}

/// [`Effects`] in little memory, because those of all steps are kept for the second instance.
struct Summary {
    read: Option<Excerpt>,
    reply: Excerpt,
    chunks: Vec<Excerpt>,
}

impl Summary {
    fn of(effects: &Effects) -> Summary {
        Summary {
            read: effects.read.as_deref().map(Excerpt::of),
            reply: Excerpt::of(&effects.reply),
            chunks: effects.chunks.iter().map(|chunk| Excerpt::of(chunk)).collect(),
        }
    }

    /// The first thing that differs: its name, and its value in each instance.
    fn difference(&self, other: &Summary) -> Option<(String, [String; 2])> {
        let both = [self, other];
        let show = |bytes: Option<&Excerpt>| bytes.map_or("none".into(), Excerpt::to_string);
        if self.read != other.read {
            let values = both.map(|summary| show(summary.read.as_ref()));
            return Some(("the result of `query`".into(), values));
        }
        if self.reply != other.reply {
            return Some(("the reply".into(), both.map(|summary| summary.reply.to_string())));
        }
        let chunks = self.chunks.len().max(other.chunks.len());
        let at = (0..chunks).find(|&at| self.chunks.get(at) != other.chunks.get(at))?;
        let name = format!("chunk {at} of the snapshot");
        Some((name, both.map(|summary| show(summary.chunks.get(at)))))
    }
}

/// Stands for bytes that are too many to keep: the digest serves comparisons, and the start serves
/// failure messages.
#[derive(PartialEq)]
struct Excerpt {
    start: Vec<u8>,
    len: usize,
    digest: Digest,
}

impl Excerpt {
    fn of(bytes: &[u8]) -> Excerpt {
        let start = bytes[..bytes.len().min(SHOWN_BYTES)].to_vec();
        Excerpt { start, len: bytes.len(), digest: Digest::of(&[bytes]) }
    }
}

impl fmt::Display for Excerpt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.start.escape_ascii())?;
        if self.len > self.start.len() {
            write!(f, "... ({} bytes)", self.len)?;
        }
        Ok(())
    }
}

/// Runs both instances. The error is the message for the developer.
fn compare_instances<A: Application>(new: &impl Fn() -> A, steps: &[Step]) -> Result<(), String> {
    let mut running = new();
    let mut expected = Vec::new();
    for (order, step) in (1..).zip(steps) {
        expected.push(Summary::of(&step.run(&mut running, order)?));
    }
    std::thread::sleep(CLOCK_GAP);

    let mut chunks = new().snapshot();
    for ((order, step), expected) in (1..).zip(steps).zip(&expected) {
        let mut rebuilt = rebuild(new, &chunks)
            .map_err(|fault| format!("before {step}, {fault}\n{KEEP_ALL_STATE}"))?;
        let effects = step.run(&mut rebuilt, order)?;
        if let Some((what, [first, second])) = expected.difference(&Summary::of(&effects)) {
            return Err(format!(
                "{what} differs between two instances at {step}\n  the one that kept running:      \
                 {first}\n  the one rebuilt from snapshots: {second}\n{KEEP_ALL_STATE} \
                 {BE_DETERMINISTIC}"
            ));
        }
        chunks = effects.chunks;
    }
    Ok(())
}

/// A new instance with the state of a snapshot, as a guest makes it after a restart.
fn rebuild<A: Application>(new: &impl Fn() -> A, chunks: &[Bytes]) -> Result<A, String> {
    let mut application = new();
    catch(|| application.restore(chunks))
        .map_err(|panic| format!("`restore` panicked at the application's own snapshot: {panic}"))?
        .map_err(|_| "`restore` refused the application's own snapshot")?;
    Ok(application)
}

/// Turns a panic into its message. The caller never uses the application again afterwards.
fn catch<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| match panic.downcast::<String>() {
        Ok(message) => *message,
        Err(panic) => panic.downcast_ref::<&str>().map_or("no message", |text| text).to_owned(),
    })
}
