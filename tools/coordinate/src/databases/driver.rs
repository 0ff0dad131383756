//! The event loop. Lines, renewals, answers and timers go into the step function, and its outputs
//! are carried out. Nothing that it waits for holds up anything else.

use std::pin::{Pin, pin};
use std::time::Duration;

use cluster_tools::error::bad_input;
use coordination_client::calls::{boot_time, persist};
use coordination_client::escape::escape;
use coordination_client::failure::Loss;
use coordination_client::{Error, Lease, Space, Watch, key};
use coordinator::{Coordinator, Database, Input, Obstacle, Output, Reason};
use tokio::time::sleep;

use super::replica::Replica;
use super::{fence, log, renewal_sent};
use crate::databases::args::CoordinatorArgs;
use crate::keys;

/// After this time without a line from the replica, the coordinator logs a hint.
const SILENCE: Duration = Duration::from_secs(5);

/// Why a run ends.
pub(super) enum End {
    /// The replica has exited, or closed the connection.
    Left,
    /// The coordinator got SIGINT or SIGTERM.
    Interrupted,
    Closed(Reason),
    Failed(anyhow::Error),
}

impl From<Error> for End {
    fn from(error: Error) -> End {
        match error {
            Error::LeaseLost(Loss::NotRenewed) => End::Closed(Reason::NotRenewed),
            Error::LeaseLost(Loss::Gone) => End::Closed(Reason::Removed),
            other => End::Failed(other.into()),
        }
    }
}

/// Work that goes on across turns of the loop.
type Job<'a> = Option<Pin<Box<dyn Future<Output = Result<Input, End>> + 'a>>>;

async fn finish(job: &mut Job<'_>) -> Option<Result<Input, End>> {
    let result = job.as_mut()?.await;
    *job = None;
    Some(result)
}

pub(super) struct Driver<'a> {
    args: &'a CoordinatorArgs,
    space: &'a Space,
    database: &'a Database,
    core: Coordinator,
    replica: &'a mut Replica,
    request: Job<'a>,
    fence: Job<'a>,
    reported: Option<Obstacle>,
}

impl<'a> Driver<'a> {
    pub(super) fn new(
        args: &'a CoordinatorArgs,
        space: &'a Space,
        database: &'a Database,
        core: Coordinator,
        replica: &'a mut Replica,
    ) -> Driver<'a> {
        Driver { args, space, database, core, replica, request: None, fence: None, reported: None }
    }

    pub(super) async fn run(mut self, lease: &Lease, mut watch: Watch) -> End {
        let mut valid_until = Duration::ZERO;
        let (mut silence, mut is_silent) = (pin!(sleep(SILENCE)), true);
        loop {
            let idle = self.request.is_none();
            let input = tokio::select! {
                biased;
                renewed = lease.renewed_beyond(valid_until) => renewed.map_err(End::from).map(|at| {
                    valid_until = at;
                    Input::Renewed(renewal_sent(lease, at))
                }),
                () = sleep(self.core.close_at().saturating_sub(boot_time())) => Ok(Input::Timer),
                message = self.replica.next() => {
                    is_silent = false;
                    message.map(Input::Message)
                }
                () = &mut silence, if is_silent => {
                    is_silent = false;
                    log(self.args, "waiting", "no BOOTED yet; does the replica flush its output?");
                    continue;
                }
                Some(answer) = finish(&mut self.request) => answer,
                Some(fenced) = finish(&mut self.fence) => fenced,
                changes = watch.next_revisions(), if idle => match changes {
                    Ok(changes) if changes.events.is_empty() => continue,
                    changes => changes.map(|_| Input::Changed).map_err(End::from),
                },
            };
            let outputs = input.map(|input| self.core.step(boot_time(), input));
            let done = outputs.and_then(|all| all.into_iter().try_for_each(|one| self.apply(one)));
            if let Err(end) = done {
                return end;
            }
        }
    }

    fn apply(&mut self, output: Output) -> Result<(), End> {
        let (args, space, database) = (self.args, self.space, self.database);
        match output {
            Output::Tell(message) => {
                self.replica.tell(&message)?;
                log(args, "sent", &message.to_string());
            }
            Output::Ask(change) => {
                self.request = Some(Box::pin(async move {
                    let done = persist(|| space.batch(database.batch(&change))).await?;
                    let view = database.view(&done.outcome);
                    view.map(Input::Answer).map_err(|why| End::Failed(bad_input(why.to_string())))
                }));
            }
            Output::Fence(old) => {
                self.fence = Some(Box::pin(async move {
                    fence::until_success(args, &old).await;
                    Ok(Input::Fenced)
                }));
            }
            Output::KillAt(time) => self.replica.kill_at(time),
            Output::Waiting(obstacle) => {
                if self.reported.as_ref() != Some(&obstacle) {
                    log(args, "waiting", &explain(&obstacle, &args.name));
                }
                self.reported = Some(obstacle);
            }
            Output::Close(why) => return Err(End::Closed(why)),
        }
        Ok(())
    }
}

fn explain(obstacle: &Obstacle, database: &str) -> String {
    match obstacle {
        Obstacle::EarlierRun(id) => {
            format!("an earlier run or another replica has the id {id}, until its lease ends")
        }
        Obstacle::Writer(id) => format!("the writer {id} has not yet admitted this replica"),
        Obstacle::Stale(current) => format!(
            "there is no writer, and this replica may lack acknowledged writes; start one of [{}], \
             or accept the loss by putting the id of the best copy into the entry {}",
            escape(current.as_bytes()),
            keys::to_text(&key!["database", database, "current"]),
        ),
    }
}
