//! `difato server backup`: one run of a host's timer. It makes a backup if one is due, ships the
//! newest unless that is done, and tells the status.
//!
//! | module | job |
//! |---|---|
//! | `making` | the backup, and the room for it |
//! | `shipping` | hands it to a command of another user |
//! | `leftovers` | finds a copy that this command has left on the host |

mod leftovers;
mod making;
pub(super) mod shipping;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use cluster_folder::catalog::acceptor;
use cluster_folder::daily::name::BackupName;
use cluster_folder::daily::notice::{self, Failure, LEFT_ON_HOST, Mode, Notice};
use cluster_folder::daily::settings::BackupPolicy;
use cluster_folder::daily::{Backups, Progress, Stored};
use cluster_folder::files::read_text;
use cluster_folder::{Folder, daily};
use shared_registers::ids::ServerId;

use self::shipping::LeftOnHost;
use crate::error::bad_input;
use crate::output;
use crate::remote::unit;

/// `difato server backup`.
#[derive(Args)]
#[command(
    after_help = "The unit difato-backup runs this every 10 minutes. See docs/tasks/backups.md."
)]
pub struct DailyBackupArgs {
    /// The server's folder, with backups.toml.
    #[arg(long, default_value = unit::DIR)]
    dir: PathBuf,
    /// How long to wait for the other hosts and the guest. A large state gets more time.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = crate::units::time)]
    timeout: Duration,
    /// Only store this file as backups.toml, and make a backup due.
    #[arg(long, hide = true)]
    settings: Option<PathBuf>,
    /// The version of the catalog from which those settings come.
    #[arg(long, hide = true, env = "DIFATO_CATALOG_VERSION")]
    catalog_version: Option<u32>,
    /// The socket behind which `difato server ship-backup` runs.
    #[arg(long, hide = true, default_value = shipping::SOCKET)]
    shipper: PathBuf,
}

pub(super) fn run(args: &DailyBackupArgs) -> Result<()> {
    if let Some(file) = &args.settings {
        let text = read_text(file)?;
        let folder = Folder::lock_as_owner(&args.dir)?;
        if let Some(version) = args.catalog_version {
            folder.check_backup_settings(&text, version)?;
        }
        folder.set_backup_settings(&text)?;
        return daily::want_backup(&folder.paths);
    }
    let folder = Folder::open(&args.dir)?;
    Folder::become_owner(&args.dir)?;
    let id = folder.only_server()?;
    let backups = Backups::lock(&folder.paths).inspect_err(|_| {
        let notice = Notice { failure: Failure::NotMade as u8, ..Notice::default() };
        let _ = notice.publish(&folder.paths, id);
    })?;
    let mut run = Run { progress: backups.progress(), mode: None, folder, id, backups };
    let done = run.make_and_ship(args);
    run.publish();
    done
}

struct Run {
    folder: Folder,
    id: ServerId,
    backups: Backups,
    progress: Progress,
    mode: Option<Mode>,
}

impl Run {
    fn make_and_ship(&mut self, args: &DailyBackupArgs) -> Result<()> {
        let settings = BackupPolicy::load(&self.folder.paths);
        let settings = settings.inspect_err(|_| self.note(Failure::NotMade as u8))?;
        let settings = settings.ok_or_else(|| {
            bad_input(format!(
                "{} has no backups.toml, or an empty one; run `difato cluster backups` on the \
                 operator's machine",
                args.dir.display()
            ))
        })?;
        self.mode = Some(settings.mode());
        let _ = notice::publish_period(&self.folder.paths, self.id, settings.period());
        if !settings.daily {
            self.note(0);
            return Ok(());
        }
        // The last run may have been killed, or the guest may have changed the words.
        self.publish();
        let before = self.newest();
        let made = making::make_if_due(self, settings.period(), args.timeout);
        let shipped = self.ship(&settings, args, before);
        self.note(match (&made, &shipped) {
            // This comes first, because it also keeps the next run from leaving another copy.
            (_, Err(error)) if error.is::<LeftOnHost>() => LEFT_ON_HOST,
            (Err(error), _) if daily::is_lack_of_room(error) => Failure::NoRoom as u8,
            (Err(_), _) => Failure::NotMade as u8,
            (_, Err(_)) => Failure::NotShipped as u8,
            _ => 0,
        });
        made.context("no backup was made").and(shipped)
    }

    /// `before` was the newest backup when this run began.
    fn ship(
        &mut self,
        settings: &BackupPolicy,
        args: &DailyBackupArgs,
        before: Option<Stored>,
    ) -> Result<()> {
        let is_waiting = |newest: &Stored| {
            settings.mode() == Mode::Shipped && newest.name.to_string() != self.progress.shipped
        };
        let Some(newest) = self.newest().filter(is_waiting) else { return Ok(()) };
        // Each further try could leave one more copy.
        if self.progress.failure == LEFT_ON_HOST && before == Some(newest) {
            return Err(LeftOnHost(format!(
                "the ship command has left {} on this host; correct the command, and run \
                 `difato cluster backups` on the operator's machine",
                newest.name
            ))
            .into());
        }
        self.publish();
        self.expect(Failure::NotShipped);
        let request = shipping::Request {
            command: settings.ship.clone(),
            name: format!("server{}-{}", self.id, newest.name),
        };
        shipping::send(&args.shipper, &request, &self.backups.file(&newest))
            .with_context(|| format!("{} was not shipped", newest.name))?;
        self.progress.shipped = newest.name.to_string();
        say(&format!("Shipped {}.", newest.name));
        Ok(())
    }

    /// A backup of an earlier generation may have another history, so it does not count.
    fn newest(&self) -> Option<Stored> {
        self.backups.list().ok()?.pop().filter(|it| it.name.is_of(&self.folder.cluster))
    }

    /// If this run is killed from now on, the next one reports this failure.
    fn expect(&self, failure: Failure) {
        let progress = Progress { shipped: self.progress.shipped.clone(), failure: failure as u8 };
        let _ = self.backups.set_progress(&progress);
    }

    /// The status gets the outcome even if the disk is too full for the record.
    fn note(&mut self, failure: u8) {
        self.progress.failure = failure;
        if let Err(error) = self.backups.set_progress(&self.progress) {
            output::eprint(&format!("{error:#}"));
        }
    }

    fn publish(&self) {
        let shipped = BackupName::parse(&self.progress.shipped);
        let notice = Notice {
            mode: self.mode,
            newest: self.newest().map(|newest| newest.name.taken),
            shipped: shipped.filter(|it| it.is_of(&self.folder.cluster)).map(|it| it.taken),
            failure: self.progress.failure,
        };
        // A server without a write file has no status either.
        let _ = notice.publish(&self.folder.paths, self.id);
        let _ = acceptor::announce(&self.folder.paths, self.id);
    }
}

/// A closed stdout must not end a run halfway.
fn say(line: &str) {
    let _ = output::print(line);
}
