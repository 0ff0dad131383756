//! The replica as its coordinator sees it: a connection, and a process under a [`Watchdog`].

use std::io;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Result;
use cluster_tools::error::{Exit, bad_input};
use cluster_tools::session::Interrupt;
use coordination_client::calls::boot_time;
use coordinator::{FromReplica, Reason, ToReplica};
use nix::sys::signal::Signal;
use tokio::net::unix::pipe;
use tokio::time::sleep;

use super::LOST;
use super::connection::{Connection, Endpoint};
use super::driver::End;
use crate::databases::args::CoordinatorArgs;
use crate::watchdog::{Ending, Instruction, KILL_MARGIN, Rules, Watchdog};

/// The longest time that a replica gets to stop, unless its lease is about to run out.
const STOP_PATIENCE: Duration = Duration::from_secs(10);
/// How long the watchdog may take to kill the replica before the coordinator does that.
const WATCHDOG_PATIENCE: Duration = Duration::from_millis(100);

pub(super) struct Replica {
    connection: Connection,
    /// `None` with `--no-watchdog`.
    watchdog: Option<Watchdog>,
    deadline: Duration,
}

impl Replica {
    /// Starts the watchdog, and under it the command if there is one.
    pub(super) fn start(
        args: &CoordinatorArgs,
        mut endpoint: Endpoint,
        kill_at: Duration,
    ) -> Result<Replica> {
        let deadline = kill_at.saturating_sub(KILL_MARGIN);
        let rules = Rules { deadline, grace: Duration::ZERO, keep_children: false };
        let watchdog = if args.no_watchdog {
            None
        } else if args.command.is_empty() {
            let unknown = "cannot see the process at the socket; give --pid or `-- COMMAND`";
            let pid = args.pid.or_else(|| endpoint.peer()).ok_or_else(|| bad_input(unknown))?;
            Some(Watchdog::attach(pid, rules)?)
        } else if args.socket.is_some() {
            Some(Watchdog::start(&args.command, &[], rules)?)
        } else {
            let ((stdin, to), (from, stdout)) = (io::pipe()?, io::pipe()?);
            let from = pipe::Receiver::from_owned_fd(from.into())?;
            endpoint = Endpoint::Pipes(from, pipe::Sender::from_owned_fd(to.into())?);
            Some(Watchdog::piped(&args.command, [Stdio::from(stdin), stdout.into()], rules)?)
        };
        Ok(Replica { connection: Connection::new(endpoint), watchdog, deadline })
    }

    /// Waits for a message. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> Result<FromReplica, End> {
        let (watchdog, connection) = (&mut self.watchdog, &mut self.connection);
        tokio::select! {
            biased;
            Some(ending) = async { Some(watchdog.as_mut()?.ended().await) } => Err(match ending {
                Some(Ending { code: Some(_), .. }) => End::Left,
                Some(_) => End::Closed(Reason::NotRenewed),
                None => End::Failed(Exit::with(LOST, "its watchdog process has died".into())),
            }),
            message = connection.next() => match message {
                Some(Ok(message)) => Ok(message),
                Some(Err(line)) => Err(End::Failed(bad_input(format!("it sent {line}")))),
                None => Err(End::Left),
            },
        }
    }

    pub(super) fn tell(&self, message: &ToReplica) -> Result<(), End> {
        let deaf = || End::Failed(bad_input("it does not read the coordinator's lines"));
        self.connection.send(message).then_some(()).ok_or_else(deaf)
    }

    pub(super) fn kill_at(&mut self, time: Duration) {
        self.deadline = time.saturating_sub(KILL_MARGIN);
        if let Some(watchdog) = &mut self.watchdog {
            watchdog.tell(Instruction::Extend(self.deadline));
        }
    }

    /// Closes the connection, and waits until the replica has exited or is killed. A replica that
    /// may still run counts as a survivor.
    pub(super) async fn stop(self, end: &End, interrupt: &mut Interrupt) -> Ending {
        self.connection.close().await;
        let Some(mut watchdog) = self.watchdog else {
            return Ending {
                survivors: usize::from(!matches!(end, End::Left)),
                ..Ending::default()
            };
        };
        if matches!(end, End::Interrupted) {
            watchdog.tell(Instruction::Signal(Signal::SIGTERM as i32));
        }
        let patience = match end {
            // Another replica may be the writer already.
            End::Closed(Reason::Removed) | End::Failed(_) => Duration::ZERO,
            End::Closed(Reason::NotRenewed) => Duration::MAX,
            _ => STOP_PATIENCE,
        };
        let left = self.deadline.saturating_sub(boot_time()) + WATCHDOG_PATIENCE;
        let ending = tokio::select! {
            ending = watchdog.ended() => ending,
            () = sleep(patience.min(left)) => None,
            () = interrupt.wait() => None,
        };
        ending.unwrap_or_else(|| Ending { code: Some(LOST), ..watchdog.kill() })
    }
}
