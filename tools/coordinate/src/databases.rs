//! `difato coordinator`: tells one replica of a database whether it writes or copies.
//!
//! The crate `coordinator` decides. This module sets up one run, and ends it.
//!
//! | module | purpose |
//! |---|---|
//! | [`driver`] | the event loop around the step function |
//! | [`replica`] | the replica's process and its watchdog |
//! | [`connection`] | the lines to and from the replica |
//! | [`fence`] | the program of `--fence` |

pub mod args;
mod connection;
mod driver;
mod fence;
mod replica;

use std::time::Duration;

use anyhow::Result;
use cluster_tools::error::{Exit, bad_input};
use cluster_tools::session::{self, Interrupt};
use cluster_tools::{outages, output};
use coordination_client::calls::{boot_time, persist};
use coordination_client::{Coordination, Error, Lease, Space, Watch};
use coordinator::{Coordinator, Database, Options, Reason};
use serde_json::json;
use tokio::time::timeout;

use self::connection::Endpoint;
use self::driver::{Driver, End};
use self::replica::Replica;
use crate::databases::args::CoordinatorArgs;

/// The exit code if the replica has lost its role. It is `EX_TEMPFAIL` of `sysexits.h`.
const LOST: u8 = 75;
/// How long the coordinator tries to end its lease. After that, the lease runs out by itself.
const END_LEASE: Duration = Duration::from_secs(2);

/// Runs `difato coordinator`.
pub fn run(args: &CoordinatorArgs) -> Result<()> {
    if args.command.is_empty() && args.socket.is_none() && args.pid.is_none() && !args.no_watchdog {
        return Err(bad_input(
            "the watchdog does not know the replica; give `-- COMMAND`, --socket or --pid, or \
             --no-watchdog to type the protocol by hand",
        ));
    }
    fence::check(args)?;
    session::runtime()?.block_on(coordinate(args))
}

async fn coordinate(args: &CoordinatorArgs) -> Result<()> {
    let mut interrupt = Interrupt::new()?;
    let service = Coordination::connect(&args.dir, args.client)?;
    let space = service.space_unchecked(&args.space);
    let database = Database::new(&args.name);
    let prepare = async {
        check_space(&space).await?;
        let (ttl, endpoint) = (lease_time(args, &service), Endpoint::open(args).await?);
        anyhow::Ok((endpoint, persist(|| subscribe(&space, &database, ttl)).await?))
    };
    let (endpoint, (lease, watch, valid_until)) = tokio::select! {
        prepared = prepare => prepared?,
        () = interrupt.wait() => return Ok(()),
        never = outages::report_with(async || service.reach().await.ok(), &args.dir) => never,
    };
    let (fence, shared_storage) = (args.fence.is_some(), args.shared_storage);
    let options = Options { lease: lease.id(), ttl: lease.ttl(), fence, shared_storage };
    let core = Coordinator::new(options, renewal_sent(&lease, valid_until));
    let mut replica = Replica::start(args, endpoint, core.kill_at())?;
    let driver = Driver::new(args, &space, &database, core, &mut replica);
    let end = tokio::select! {
        biased;
        () = interrupt.wait() => End::Interrupted,
        end = driver.run(&lease, watch) => end,
    };
    let ending = replica.stop(&end, &mut interrupt).await;
    if ending.survivors == 0 {
        let _ = timeout(END_LEASE, service.close()).await;
    } else {
        let which =
            ending.first_survivor.map(|pid| format!(" (process {pid})")).unwrap_or_default();
        let text = format!("the replica may still run{which}, so its lease is left to run out");
        log(args, "warning", &text);
        // Dropping them would end the lease at once.
        std::mem::forget((lease, service));
    }
    let stopped = if ending.survivors == 0 { "stopped" } else { "disconnected" };
    let stopped = format!("{stopped} the replica of {:?}", args.name);
    match end {
        End::Interrupted => Ok(()),
        End::Left => Exit::silently(ending.code.unwrap_or(0)),
        End::Closed(why @ (Reason::NotRenewed | Reason::Removed)) => {
            Err(Exit::with(LOST, format!("{stopped}: {why}")))
        }
        End::Closed(why) => Err(bad_input(format!("{stopped}: {why}"))),
        End::Failed(error) => Err(error.context(stopped)),
    }
}

/// Refuses a space in which a fail-over would fail, or forget which replicas are up to date.
async fn check_space(space: &Space) -> Result<()> {
    let options = persist(|| space.info()).await?.options;
    let client = space.coordination().client_id();
    let rights = [&options.read, &options.add, &options.take];
    let flaw = if !rights.iter().all(|who| who.includes(client)) {
        format!("does not let client {client} read, add and take")
    } else if options.drop_oldest {
        "has --drop-oldest, so it could forget which replicas are up to date".into()
    } else if options.owner_only {
        "has --owner-only, so a writer could not admit copiers".into()
    } else {
        return Ok(());
    };
    let advice = "use `difato space change`, or give another --space";
    Err(bad_input(format!("the space {:?} {flaw}; {advice}", space.name())))
}

fn lease_time(args: &CoordinatorArgs, service: &Coordination) -> Duration {
    let (asked, shortest) = (args.ttl.unwrap_or(service.default_lease()), service.shortest_lease());
    if asked < shortest {
        let [asked, given] = [asked, shortest].map(humantime::format_duration);
        log(args, "warning", &format!("{asked} is below the shortest lease; using {given}"));
    }
    asked.max(shortest)
}

/// A lease, a watch of the database, and until when the lease is valid.
async fn subscribe(
    space: &Space,
    database: &Database,
    ttl: Duration,
) -> Result<(Lease, Watch, Duration), Error> {
    let lease = space.lease(ttl).await?;
    let watch = space.watch(database.range()).changes_only().lease(&lease).await?;
    // After a slow start, the replica would otherwise be stopped at once.
    let valid_until = lease.renewed_beyond(boot_time() + ttl / 2).await?;
    Ok((lease, watch, valid_until))
}

/// The library calls a lease valid for 0.9 of its time after a renewal was sent.
fn renewal_sent(lease: &Lease, valid_until: Duration) -> Duration {
    valid_until.saturating_sub(lease.ttl() / 10 * 9)
}

/// Never blocks, so that an unread stderr cannot hold up renewals.
fn log(args: &CoordinatorArgs, event: &str, text: &str) {
    if args.json {
        let object = json!({ "database": args.name, "event": event, "text": text });
        guest_replica::log::line(&object.to_string());
    } else {
        output::eprint_nonblocking(&format!("{event}: {text}"));
    }
}
