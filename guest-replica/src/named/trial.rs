//! Tests that a program runs on this host and restores a state, before anything depends on it (J6).
//!
//! After the seal there is no way back to the old program but a restore. The state comes from
//! guests, so the program reads it as a locked [`Decoder`] (W9).
//!
//! A program may be years older than the command that tries it. So this exchange only grows at its
//! end. A program of release 0.7.0 exits at the last question.
//!
//! ```text
//! program:  whether it is locked
//! command:  whether there is a state | the number of its parts |
//!           for each: whether it holds calls, its bytes
//! program:  whether it has restored them | its application's name
//! command:  a number, if it has one more question
//! program:  whether clients may listen
//! ```

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use guard::sandbox::machine_memory;
use protocol::limits::MAX_PART_BYTES;
use protocol::snapshot::{Kind, Part, restore_application};

use crate::Factory;
use crate::decoder::{self, Budget, Channel, Decoder};
use crate::limits::{OWNER_BYTES, TRIAL_ANSWER_BYTES};
use crate::store::owner;

/// The only argument of a program on trial.
const ARGUMENT: &str = "--trial";

/// Why a program has failed its trial. Each text continues a sentence that names the program.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Unfit {
    /// The loader has refused it, or it has ended before it locked itself.
    #[error("does not start on this machine ({0})")]
    DoesNotStart(String),
    /// The state belongs to an application with another name.
    #[error("calls its application {own:?}, but the state belongs to {recorded:?}")]
    OtherApplication {
        /// Its `application_name`.
        own: String,
        /// The name beside the snapshots.
        recorded: String,
    },
    /// Its `restore` has returned an error.
    #[error("cannot restore the state; its `restore` must accept the snapshots of its predecessor")]
    RefusesState,
    /// It has panicked, hung or run out of memory.
    #[error("has failed while it loaded the state ({0})")]
    Fails(String),
    /// As [`Self::Fails`], for a backup whose last requests it has executed again.
    #[error(
        "has failed while it loaded the backup ({0}); if a request crashes it, give --before with \
         that order number, or a corrected program with --guest and --replay"
    )]
    FailsInReplay(String),
}

/// What a program gets in its trial. The default tests only that it starts.
#[derive(Clone, Copy, Default)]
pub struct Trial<'a> {
    /// The parts of a snapshot. A state without any chunk is restored too, as a guest would do.
    pub state: Option<&'a [Arc<Part>]>,
    /// The name of the application that owns the state, if that is known.
    pub recorded: Option<&'a str>,
    /// The user and the group of the server, if this process is root and the server will not be.
    pub user: Option<(u32, u32)>,
}

/// Starts `program`, and has it load the state.
pub fn run(program: &Path, trial: Trial<'_>) -> Result<(), Unfit> {
    load(program, trial).map(drop)
}

/// Asks `program` whether clients may listen (N3). Returns `None` if it does not say.
pub fn order_is_public(program: &Path) -> Result<Option<bool>, Unfit> {
    let answer =
        load(program, Trial::default())?.ask(Budget::new(0, TRIAL_ANSWER_BYTES), |channel| {
            channel.send_number(0)?;
            channel.flag()
        });
    Ok(answer.ok())
}

fn load(program: &Path, Trial { state, recorded, user }: Trial<'_>) -> Result<Decoder, Unfit> {
    let is_applications =
        |part: &&Arc<Part>| matches!(part.entry().kind, Kind::Application | Kind::Backlog);
    let parts: Vec<_> = state.into_iter().flatten().filter(is_applications).collect();
    let bytes: u64 = parts.iter().map(|part| part.entry().size).sum();
    let has_calls = parts.iter().any(|part| part.entry().kind == Kind::Backlog);
    let fails = if has_calls { Unfit::FailsInReplay } else { Unfit::Fails };
    let memory = machine_memory().saturating_add(bytes);
    let mut command = Command::new(program);
    command.arg(ARGUMENT);
    if let Some((user, group)) = user {
        command.uid(user).gid(group).current_dir("/");
    }
    let mut decoder = Decoder::start_program(command, memory).map_err(Unfit::DoesNotStart)?;
    let answer = decoder.ask(Budget::new(bytes, TRIAL_ANSWER_BYTES), |channel| {
        channel.send_flag(state.is_some())?;
        channel.send_number(parts.len() as u64)?;
        for part in parts {
            channel.send_flag(part.entry().kind == Kind::Backlog)?;
            channel.send_bytes(part.head())?;
        }
        Ok((channel.flag()?, channel.bytes(OWNER_BYTES as u64)?))
    });
    let (has_restored, name) = answer.map_err(|failure| fails(decoder.cause(&failure)))?;
    let own = String::from_utf8_lossy(&name).into_owned();
    // The wrong file also fails to restore, but its name says more about the mistake.
    if let Some(recorded) = recorded.filter(|recorded| !owner::may_use_state(recorded, &own)) {
        return Err(Unfit::OtherApplication { own, recorded: recorded.to_owned() });
    }
    if has_restored { Ok(decoder) } else { Err(Unfit::RefusesState) }
}

/// Whether [`run`] has started this process. If so, it now has a decoder's limits.
pub(crate) fn enter() -> bool {
    std::env::args_os().skip(1).eq([ARGUMENT]) && decoder::enter()
}

/// The program's side. It locks this process before it makes the application.
pub(crate) fn serve(mut make: Factory) -> ! {
    decoder::serve(|channel, _| answer(channel, &mut make))
}

fn answer(channel: &mut Channel, make: &mut Factory) -> io::Result<()> {
    let has_state = channel.flag()?;
    let mut parts = Vec::new();
    for _ in 0..channel.number()? {
        let kind = if channel.flag()? { Kind::Backlog } else { Kind::Application };
        let bytes = channel.bytes(MAX_PART_BYTES)?;
        parts.push(Arc::new(Part::new(kind, bytes.into(), Vec::new())));
    }
    let has_restored = !has_state || restore_application(&mut *make(), &parts).is_ok();
    channel.send_flag(has_restored)?;
    channel.send_bytes(owner::name_of(make).as_bytes())?;
    // An answer leaves at the next read, which ends when the command closes the channel.
    channel.number()?;
    channel.send_flag(make().order_is_public())?;
    channel.number().map(drop)
}
