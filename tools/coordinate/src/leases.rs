//! `difato lease`: leases that outlive the command, named by their number.

use std::time::Duration;

use anyhow::Result;
use cluster_tools::output;
use cluster_tools::session::Interrupt;
use cluster_tools::units::seconds;
use coordination_client::Space;
use coordination_client::calls::{LeaseId, LeaseInfo};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

use crate::args::{LeaseArgs, LeaseCommand};
use crate::{keys, persist, print};

const COLUMNS: [&str; 4] = ["lease", "owner", "ttl_ms", "left_ms"];

/// Runs `difato lease`.
pub(super) async fn run(args: &LeaseArgs) -> Result<()> {
    let as_json = args.place.target.json;
    let work = async |space: &Space| match args.command {
        LeaseCommand::Grant { ttl, number } => {
            let ttl = ttl.unwrap_or(space.coordination().default_lease());
            let lease = grant(space, number, ttl).await?;
            print::result(as_json, &to_json(&lease), &lease.number.to_string())
        }
        LeaseCommand::Keep { lease, once: true } => {
            print_renewal(as_json, &space.keep_lease(lease).await?)
        }
        LeaseCommand::Keep { lease, once: false } => {
            let mut interrupt = Interrupt::new()?;
            tokio::select! {
                failed = keep(space, lease, as_json) => failed,
                never = args.place.report_outages(space) => never,
                () = interrupt.wait() => Ok(()),
            }
        }
        LeaseCommand::End { lease } => {
            space.end_lease(lease).await?;
            print::result(as_json, &json!({ "ended": lease }), &format!("ended lease {lease}"))
        }
        LeaseCommand::List => {
            let leases = Vec::from_iter(space.leases().await?.iter().map(to_json));
            print::table(as_json, &leases, &COLUMNS)
        }
        LeaseCommand::Show { lease } => {
            let mut object = to_json(&space.lease_info(lease, false).await?);
            object["keys"] = space.lease_keys(lease).await?.iter().map(keys::to_text).collect();
            print::members(as_json, &object, &[&COLUMNS[..], &["keys"]].concat())
        }
    };
    args.place.connected(work).await
}

/// Creates a lease that nobody renews.
pub(super) async fn grant(
    space: &Space,
    number: Option<LeaseId>,
    ttl: Duration,
) -> Result<LeaseInfo> {
    Ok(space.grant_lease(number, raise(space, ttl)).await?)
}

/// Raises a time to the shortest lease, and says so.
pub(super) fn raise(space: &Space, ttl: Duration) -> Duration {
    let shortest = space.coordination().shortest_lease();
    if ttl < shortest {
        let (asked, given) = (seconds(ttl), seconds(shortest));
        output::eprint(&format!("{asked} is below this cluster's shortest lease; using {given}"));
    }
    ttl.max(shortest)
}

/// Prints only the first renewal, so that an unread stdout cannot hold up later ones.
async fn keep(space: &Space, number: LeaseId, as_json: bool) -> Result<()> {
    let mut first = true;
    loop {
        let sent = Instant::now();
        let lease = persist(|| space.keep_lease(number)).await?;
        if std::mem::take(&mut first) {
            print_renewal(as_json, &lease)?;
        }
        sleep_until(sent + Duration::from_millis(lease.ttl_ms) / 3).await;
    }
}

fn print_renewal(as_json: bool, lease: &LeaseInfo) -> Result<()> {
    let ttl = seconds(Duration::from_millis(lease.ttl_ms));
    print::result(as_json, &to_json(lease), &format!("renewed lease {} for {ttl}", lease.number))
}

fn to_json(lease: &LeaseInfo) -> Value {
    let LeaseInfo { number, owner, ttl_ms, left_ms, .. } = lease;
    json!({ "lease": number, "owner": owner, "ttl_ms": ttl_ms, "left_ms": left_ms })
}
