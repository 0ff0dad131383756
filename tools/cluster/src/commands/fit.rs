//! `difato cluster fit`: waits for the servers, and fits the capacity to their machines (U11).

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Args;
use cluster_folder::Folder;
use cluster_folder::fitting::Held;
use cluster_folder::shell::quote_path;
use coordination_client::Error;
use tokio::time::sleep;

use crate::health::level::Level;
use crate::health::{STATUS_TIMEOUT, StatusReport, fit};
pub use crate::local::fitting::fit_if_due;
use crate::local::fitting::{LOOK_EVERY, fit_to};
use crate::session::Operator;
use crate::{environment, health, output, session, units};

/// `difato cluster fit`.
#[derive(Args)]
pub struct FitArgs {
    /// The operator's folder.
    #[arg(long, env = environment::DIR)]
    dir: PathBuf,
    /// The capacity that fits the smallest machine, as printed by `difato server install`.
    #[arg(long, value_name = "SIZE", value_parser = units::capacity)]
    at_most: Option<u64>,
    /// How long to wait for the servers.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = units::time)]
    timeout: Duration,
}

/// Runs `difato cluster fit`.
pub fn run(args: &FitArgs) -> Result<()> {
    let operator = Operator::load_or_derive(&args.dir)?;
    let hosts = args.at_most.map_or(Held::ANY, Held::at_most);
    if args.at_most.is_some() {
        // If the servers do not run yet, a later command applies it. The folder may be read-only.
        let _ = Folder::lock(&args.dir)?.mark_unfitted(args.at_most);
    }
    let began = Instant::now();
    session::runtime()?.block_on(async {
        loop {
            let (reports, orders) = health::check(&operator, STATUS_TIMEOUT).await;
            if orders.is_ok() {
                if Level::of(&reports).is_some_and(|level| !level.is_served()) {
                    return Err(Error::UnfinishedUpgrade.into());
                }
                let fitted = fit_to(&args.dir, &operator.cluster, &reports, hosts).await?;
                if fitted.is_final {
                    return output::print(
                        &fitted.change.unwrap_or_else(|| unchanged(args, &reports)),
                    );
                }
                fitted.change.iter().try_for_each(|change| output::print(change))?;
            }
            if began.elapsed() > args.timeout {
                let dir = quote_path(&args.dir);
                bail!("too few servers say what they can hold; see `difato status --dir {dir}`");
            }
            sleep(LOOK_EVERY).await;
        }
    })
}

fn unchanged(args: &FitArgs, reports: &[StatusReport]) -> String {
    let Some(capacity) = Level::of(reports).and_then(Level::capacity) else {
        return "this cluster has no capacity".to_owned();
    };
    let is_automatic = fit::is_automatic(capacity, fit::first_settings(&args.dir).as_ref());
    let why = if is_automatic { "" } else { ", because an operator chose it" };
    let mut lines = vec![format!("the capacity stays at {}{why}", units::mebibytes(capacity))];
    lines.extend(fit::warning(reports, capacity));
    lines.join("\n")
}
