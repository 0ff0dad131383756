//! The one way in which a command learns what is in a guest's disk, snapshot or records (W9). Each
//! function asks a locked [`Decoder`], and checks the answer.
//!
//! The command holds a [`Snapshot`] only to copy it. It compares digests, and cuts bytes at given
//! lengths. The application's parts, which may be gigabytes, leave it only to be loaded.
//!
//! | module | runs in | job |
//! |---|---|---|
//! | `disk` | the command | gets files from a guest's disk |
//! | `verifier` | the command | turns a manifest and files into a snapshot |
//! | `wire` | both | the questions, and how snapshots travel |
//! | `space` | both | how the entries of one space travel |
//! | `locked` | the decoder | all code that decodes |

mod disk;
mod locked;
mod space;
#[cfg(test)]
mod tests;
mod verifier;
mod wire;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Once, OnceLock};

use anyhow::Result;
use coordination::limits::MAX_SPACES;
use coordination::{KeyId, Range};
use guard::sandbox::machine_memory;
pub use guest_replica::decoder::Failure;
use guest_replica::decoder::{self, Budget, Channel, Decoder};
use protocol::application::Malformed;
use protocol::generation::Plan;
use protocol::snapshot::{Content, Kind, NotContinued, NotCut, Part, Snapshot};
use shared_registers::cluster::Cluster;
use shared_registers::crypto::ClusterId;
use shared_registers::ids::{Batch, Micros, OrderNumber, ServerId, Term};
use shared_registers::memory::release_freed;

pub(super) use self::disk::GuestDisk;
pub use self::space::SpaceContents;
pub(super) use self::verifier::{Outline, Verifier};
pub(super) use self::wire::NotReplayed;
use self::wire::Question;
use super::capture::State;
use super::limits::{ANSWER_BYTES, ANSWER_GROWTH, ENTRIES_GROWTH, NAME_BYTES};
use super::loaded::StateFacts;
use crate::cluster_text::ClusterText;

/// The only argument of a decoder.
const ARGUMENT: &str = "decoder";
const SNAPSHOT: &str = "the snapshot";

/// Prints a warning. It is set if this program can be a decoder.
static WARN: OnceLock<fn(&str)> = OnceLock::new();

/// Call this first in `main`. It does not return in a process that was started as a decoder.
///
/// A program that does not call it decodes in threads, with all of its rights.
pub fn use_decoders(warn: fn(&str)) {
    if std::env::args_os().skip(1).eq([ARGUMENT]) && decoder::enter() {
        decoder::serve(locked::answer_all);
    }
    WARN.get_or_init(|| warn);
}

fn start(subject: &str, file: Option<&File>, memory: u64) -> Result<Decoder, Failure> {
    static WARNED: Once = Once::new();
    let Some(warn) = WARN.get() else {
        return Decoder::in_thread(subject, file, locked::answer_all);
    };
    let decoder = Decoder::start(subject, |it| it.arg(ARGUMENT), file, memory)?;
    if !decoder.is_locked() {
        let text = "this system has no sandbox, so what the guests wrote is decoded without one";
        WARNED.call_once(|| warn(text));
    }
    Ok(decoder)
}

/// Asks a new decoder one question about `bytes` of input. `talk` does the rest.
fn ask<T>(
    (subject, file): (&str, Option<&File>),
    question: &Question,
    bytes: u64,
    talk: impl FnOnce(&mut Channel) -> io::Result<T>,
) -> Result<T, Failure> {
    let is_for_entries = matches!(question, Question::Space { .. });
    let growth = if is_for_entries { ENTRIES_GROWTH } else { ANSWER_GROWTH };
    let budget = Budget::new(bytes, ANSWER_BYTES + growth * bytes);
    // A few requests can make a large state, so only the machine bounds that.
    let memory = machine_memory().saturating_add(ANSWER_GROWTH * bytes);
    start(subject, file, memory)?.ask(budget, |channel| {
        question.send(channel)?;
        talk(channel)
    })
}

/// Asks about a snapshot, and sends the parts that are `needed`.
fn ask_about<T>(
    snapshot: &Snapshot,
    needed: fn(Kind) -> bool,
    question: &Question,
    read_answer: impl FnOnce(&mut Channel) -> io::Result<T>,
) -> Result<T, Failure> {
    ask((SNAPSHOT, None), question, size_of_parts(snapshot.parts(), needed), |channel| {
        wire::send_snapshot(channel, snapshot, needed)?;
        read_answer(channel)
    })
}

fn is_protocols(kind: Kind) -> bool {
    kind != Kind::Application
}

fn size_of_parts(parts: &[Arc<Part>], counts: fn(Kind) -> bool) -> u64 {
    parts.iter().map(|part| part.entry()).filter(|it| counts(it.kind)).map(|it| it.size).sum()
}

/// Reads new content. It gets the application's parts of `old`, which no decoder can change.
fn content(channel: &mut Channel, old: &[Arc<Part>]) -> io::Result<Content> {
    let mut content = wire::numbers(channel)?;
    content.parts = wire::parts(channel)?;
    if !content.parts.iter().all(|part| is_protocols(part.entry().kind)) {
        return Err(ErrorKind::InvalidData.into());
    }
    content.parts.extend(old.iter().filter(|part| !is_protocols(part.entry().kind)).cloned());
    content.parts.sort_by_key(|part| part.entry().kind);
    Ok(content)
}

/// Reads the first snapshot of a cluster of `n` servers, which is made from `old`.
fn initial(
    channel: &mut Channel,
    old: &Snapshot,
    cluster: &ClusterId,
    n: usize,
) -> io::Result<Result<Snapshot, Malformed>> {
    if !channel.flag()? {
        return Ok(Err(Malformed));
    }
    Ok(Ok(Snapshot::initial(cluster, n, &content(channel, old.parts())?)))
}

/// See [`Snapshot::successor`].
pub fn successor(snapshot: &Snapshot) -> Result<Option<ClusterId>, Failure> {
    ask_about(
        snapshot,
        |kind| kind == Kind::Clients,
        &Question::Successor,
        |channel| channel.flag()?.then(|| channel.array().map(ClusterId)).transpose(),
    )
}

/// See [`Snapshot::continued_by`].
pub fn continued(
    sealed: &Snapshot,
    plan: &Plan,
) -> Result<Result<Snapshot, NotContinued>, Failure> {
    match successor(sealed)? {
        None => Ok(Err(NotContinued::Unsealed)),
        Some(other) if other != plan.id() => Ok(Err(NotContinued::OtherPlan(other))),
        Some(id) => ask_about(sealed, is_protocols, &Question::Continue(plan.clone()), |channel| {
            Ok(initial(channel, sealed, &id, plan.servers.len())?.map_err(NotContinued::from))
        }),
    }
}

/// See [`Snapshot::restored_on`].
pub fn restored(
    snapshot: &Snapshot,
    cluster: &Cluster,
    now: Micros,
) -> Result<Result<Snapshot, Malformed>, Failure> {
    let question = Question::Restore { cluster: cluster.id().0, now };
    ask_about(snapshot, is_protocols, &question, |channel| {
        initial(channel, snapshot, &cluster.id(), cluster.n())
    })
}

/// See [`Snapshot::carried_into`].
pub(super) fn carried(
    last: &Snapshot,
    cluster: &Cluster,
) -> Result<Result<Snapshot, Malformed>, Failure> {
    ask_about(last, is_protocols, &Question::Carry { cluster: cluster.id().0 }, |channel| {
        initial(channel, last, &cluster.id(), cluster.n())
    })
}

/// See [`Snapshot::before`].
pub(super) fn cut(
    snapshot: &Snapshot,
    cluster: &Cluster,
    before: OrderNumber,
) -> Result<Result<Snapshot, NotCut>, Failure> {
    if before.0.saturating_sub(1) > snapshot.delivered().0 {
        return Ok(Err(NotCut::Absent(snapshot.delivered())));
    }
    let question = Question::Cut { cluster: cluster.id().0, before };
    ask_about(snapshot, is_protocols, &question, |channel| {
        if channel.flag()? {
            return Ok(Err(NotCut::Executed(OrderNumber(channel.number()?))));
        }
        match initial(channel, snapshot, &cluster.id(), cluster.n())? {
            Ok(cut) if cut.delivered() >= before => Err(ErrorKind::InvalidData.into()),
            cut => Ok(cut.map_err(NotCut::from)),
        }
    })
}

/// The state after all records in the read file of server `id`, `from` a snapshot or the start.
pub(super) fn replay(
    read_file: &File,
    cluster: &Cluster,
    id: ServerId,
    from: Option<&Snapshot>,
) -> Result<State> {
    let old = from.map_or(&[][..], Snapshot::parts);
    let file_bytes = read_file.metadata()?.len();
    let question = Question::Replay { cluster: toml::to_string(cluster)?, id, file_bytes };
    let bytes = file_bytes + size_of_parts(old, is_protocols);
    let answer = ask(("the records", Some(read_file)), &question, bytes, |channel| {
        channel.send_flag(from.is_some())?;
        from.map_or(Ok(()), |from| wire::send_snapshot(channel, from, is_protocols))?;
        if !channel.flag()? {
            return wire::one_of(channel, &NotReplayed::ALL).map(Err);
        }
        let term = wire::optional(channel)?.map(Term);
        let batch = Batch(channel.number()?);
        Ok(Ok(State { progress: (term, batch), content: content(channel, old)? }))
    });
    answer?.map_err(anyhow::Error::msg)
}

/// Has a decoder load the coordination service. Each part that nobody else holds is freed once it
/// is sent.
fn ask_service<T>(
    mut parts: Vec<Arc<Part>>,
    question: &Question,
    read_answer: impl FnOnce(&mut Channel) -> io::Result<T>,
) -> Result<Result<T, Malformed>, Failure> {
    parts.retain(|part| matches!(part.entry().kind, Kind::Application | Kind::Backlog));
    ask(("the service's state", None), question, size_of_parts(&parts, |_| true), |channel| {
        channel.send_number(parts.len() as u64)?;
        for part in parts {
            wire::send_part(channel, &part)?;
            release_freed();
        }
        if channel.flag()? { read_answer(channel).map(Ok) } else { Ok(Err(Malformed)) }
    })
}

/// What a restore needs to know of the coordination service.
pub(super) fn service(
    settings: &ClusterText,
    parts: Vec<Arc<Part>>,
    now: Micros,
) -> Result<Result<StateFacts, Malformed>, Failure> {
    let question = Question::Service { settings: settings.as_bytes().to_vec(), now };
    ask_service(parts, &question, |channel| {
        let clock = Micros(channel.number()?);
        let capacity = wire::optional(channel)?;
        let spaces = (0..channel.count(MAX_SPACES)?).map(|_| encrypted_space(channel));
        let encrypted = spaces.collect::<io::Result<_>>()?;
        Ok(StateFacts { is_loaded: true, clock, capacity, encrypted })
    })
}

/// One of its spaces, if that exists, with the entries in a range.
pub(super) fn one_space(
    settings: &ClusterText,
    parts: Vec<Arc<Part>>,
    now: Micros,
    (name, range): (&str, &Range),
) -> Result<Result<Option<SpaceContents>, Malformed>, Failure> {
    let question =
        Question::Space { settings: settings.as_bytes().to_vec(), now, name: name.into() };
    ask_service(parts, &question, |channel| space::receive(channel, range))
}

/// The name is printed, and names a key file. So it must be one that a client could have chosen.
fn encrypted_space(channel: &mut Channel) -> io::Result<(String, KeyId)> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
    let name = String::from_utf8(channel.bytes(NAME_BYTES)?).ok();
    let name = name.filter(|it| !it.is_empty() && it.bytes().all(is_plain));
    Ok((name.ok_or(ErrorKind::InvalidData)?, space::key_id(channel)?))
}
