//! `difato cluster backups`: the settings of the daily backups go in. Each host gets them, and
//! tries them out with a backup.

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::Args;
use cluster_folder::daily::notice::Mode;
use cluster_folder::daily::settings::{self, BackupSettings};
use cluster_folder::{Folder, retired};
use shared_registers::ids::ServerId;

use crate::error::bad_input;
use crate::remote::{daily_backups, next_steps, ssh};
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
    /// Make no more backups. Those that exist stay.
    #[arg(long, conflicts_with = "on")]
    off: bool,
    /// Make backups again after --off.
    #[arg(long)]
    on: bool,
}

const HELP: &str = "\
The settings are in DIR/backups.toml. This takes them to each host over ssh, and waits until that
host has made and shipped a backup. The command of --ship runs there as the user difato-ship, and
finds a name for its copy in $DIFATO_BACKUP_NAME. Keep passwords out of it. See
docs/tasks/backups.md.";

/// Runs `difato cluster backups`.
pub fn run(args: &BackupsArgs) -> Result<()> {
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
    let Folder { paths, cluster } = &Folder::open(&args.dir)?;
    let mut servers = cluster.servers.clone();
    servers.retain(|server| is_set_up && !retired::is_retired(paths, cluster, ServerId(server.id)));
    let settings = store(args)?;
    catch_up::publish(&args.dir)?;
    let done = match settings.mode() {
        _ if !is_set_up => return output::print("The servers get this setting at their set-up."),
        Mode::Off => "makes no backups; --on changes that",
        Mode::Kept => "has made a backup, and makes one daily",
        Mode::Shipped => "has made and shipped a backup, and does so daily",
    };
    let mut failures = Vec::new();
    for server in &servers {
        match daily_backups::apply(server, paths) {
            Ok(()) => _ = output::print(&format!("The host of {} {done}.", ssh::name(server))),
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
    Ok(())
}

fn store(args: &BackupsArgs) -> Result<BackupSettings> {
    let folder = Folder::lock(&args.dir)?;
    let old = BackupSettings::load(&folder.paths)?;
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
    if old.as_ref() != Some(&new) {
        folder.set_backup_settings(&new.to_text()?)?;
        if let Some(file) = folder.saved_keys_path() {
            let save = next_steps::save_keys(&args.dir, &file);
            output::eprint(&format!("to keep this setting through a disaster, run `{save}`"));
        }
    }
    Ok(new)
}
