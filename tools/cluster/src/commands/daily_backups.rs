//! `difato cluster backups`: the settings of the daily backups go in. Each host gets them, and
//! tries them out with a backup.

pub mod stored;

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::Args;
use cluster_folder::Folder;
use cluster_folder::daily::notice::Mode;
use cluster_folder::daily::period::Period;
use cluster_folder::daily::settings::{self, BackupPolicy};

use crate::error::bad_input;
use crate::remote::{daily_backups, next_steps, ssh};
use crate::units::mebibytes;
use crate::{catch_up, output};

/// `difato cluster backups`.
#[derive(Args)]
#[command(after_help = HELP)]
pub struct BackupsArgs {
    /// The operator's folder.
    #[arg(long, env = "DIFATO_DIR")]
    dir: PathBuf,
    /// A shell command that gets each backup on stdin, or '' for none [default: as before].
    #[arg(long, value_name = "COMMAND")]
    ship: Option<String>,
    /// The time between backups, from 10m to 1d in steps of 10m [default: as before, or 1d].
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    every: Option<Period>,
    /// Make no more backups. Those that exist stay.
    #[arg(long, conflicts_with = "on")]
    off: bool,
    /// Make backups again after --off.
    #[arg(long)]
    on: bool,
    /// Only list the backups that the hosts keep, the oldest first.
    #[arg(long, conflicts_with_all = ["ship", "every", "off", "on"])]
    list: bool,
}

const HELP: &str = "\
The settings are in DIR/backups.toml. This takes them to each host over ssh, and waits until that
host has made and shipped a backup. The command of --ship runs there as the user difato-ship, and
finds a name for its copy in $DIFATO_BACKUP_NAME. Keep passwords out of it. See
docs/tasks/backups.md.";

/// Runs `difato cluster backups`.
pub fn run(args: &BackupsArgs) -> Result<()> {
    if args.list {
        return stored::print(&args.dir);
    }
    let folder = Folder::open(&args.dir)?;
    folder.check_owner()?;
    let is_set_up = !folder.has_never_run();
    if is_set_up && folder.servers().any(|id| folder.paths.read_file(id).exists()) {
        return Err(bad_input(format!(
            "a server runs in {}; name the operator's folder of a cluster on several machines",
            args.dir.display()
        )));
    }
    if is_set_up {
        ssh::check_sudo(&folder.cluster.servers)?;
        catch_up::compare_with_hosts(&args.dir)?;
    }
    let folder = Folder::open(&args.dir)?;
    let settings = store(args)?;
    catch_up::publish(&args.dir)?;
    let how_often = settings.period().how_often();
    let done = match settings.mode() {
        _ if !is_set_up => return output::print("The servers get this setting at their set-up."),
        Mode::Off => "makes no backups; --on changes that".to_owned(),
        Mode::Kept => format!("has made a backup, and makes one {how_often}"),
        Mode::Shipped => format!("has made and shipped a backup, and does so {how_often}"),
    };
    let (mut sizes, mut failures) = (Vec::new(), Vec::new());
    for server in &folder.present_servers() {
        match daily_backups::apply(server, &folder.paths) {
            Ok(bytes) => {
                sizes.push(bytes);
                let _ = output::print(&format!("The host of {} {done}.", ssh::name(server)));
            }
            Err(why) => failures.push(format!("{}: {why:#}", ssh::name(server))),
        }
    }
    if !failures.is_empty() {
        bail!(
            "the setting is stored, but fails on {}; correct that, and run `{}`",
            failures.join("; and on "),
            daily_backups::command(&args.dir)
        );
    }
    let sizes = Option::<Vec<u64>>::from_iter(sizes);
    match (settings.mode(), sizes) {
        (Mode::Shipped, Some(sizes)) => _ = output::print(&describe_day(&sizes, settings.period())),
        (Mode::Kept, _) => {
            _ = output::print("No backup is shipped, so all are lost with the servers; see --ship.")
        }
        _ => {}
    }
    Ok(())
}

/// How much the hosts ship in a day, if their backups keep these sizes.
fn describe_day(sizes: &[u64], period: Period) -> String {
    let backups = (sizes.len() as f64 * period.per_day()).round() as u64;
    let bytes = sizes.iter().map(|bytes| *bytes as f64).sum::<f64>() * period.per_day();
    let amount = match bytes / f64::from(1 << 30) {
        gibibytes if gibibytes >= 1.0 => format!("{gibibytes:.1}GiB"),
        _ => mebibytes(bytes as u64),
    };
    let noun = if backups == 1 { "backup" } else { "backups" };
    format!("The hosts ship {backups} {noun} a day in all: {amount} at the present size.")
}

fn store(args: &BackupsArgs) -> Result<BackupPolicy> {
    let folder = Folder::lock(&args.dir)?;
    let old = BackupPolicy::load(&folder.paths)?;
    let is_named = args.ship.is_some() && (args.on || args.off);
    if old.is_none() && settings::path(&folder.paths).exists() && !is_named {
        return Err(bad_input(format!(
            "nothing was changed, because {} is empty, and the hosts do not tell what it had; \
             remove it, or give both --ship and --on",
            settings::path(&folder.paths).display()
        )));
    }
    let mut new = old.clone().unwrap_or_default();
    new.daily = (new.daily || args.on) && !args.off;
    if let Some(command) = &args.ship {
        new.ship = command.trim().to_owned();
    }
    if args.every.is_some_and(|period| period != new.period()) {
        new.every = args.every;
    }
    if old.as_ref() != Some(&new) {
        folder.set_backup_settings(&new.to_text()?)?;
        if let Some(file) = folder.saved_keys_path() {
            let save = next_steps::save_keys(&args.dir, &file);
            output::eprint(&format!("to keep this setting through a disaster, run `{save}`"));
        }
    }
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_amount_of_a_day_counts_every_host() {
        for (sizes, period, said) in [
            (&[100 << 20; 3][..], "10m", "432 backups a day in all: 42.2GiB at"),
            (&[10 << 20, 10 << 20, 20 << 20], "1d", "3 backups a day in all: 40MiB at"),
            (&[10 << 20; 3], "16h", "5 backups a day in all: 45MiB at"),
            (&[4096], "1d", "1 backup a day in all: 1MiB at"),
        ] {
            let line = describe_day(sizes, period.parse().unwrap());
            assert!(line.contains(said), "{line}");
        }
    }
}
