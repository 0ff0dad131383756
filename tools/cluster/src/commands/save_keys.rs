//! `difato cluster save-keys`: the operator's folder goes in, and the one file for a disaster comes
//! out.

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;
use cluster_folder::Folder;
use cluster_folder::admin::plan_path;
use cluster_folder::plan_file::PlanFile;
use cluster_folder::saved_keys::SavedKeys;
use protocol::generation::Origin;

use crate::error::bad_input;
use crate::final_check::hosts;
use crate::health::{STATUS_TIMEOUT, operator_folder};
use crate::session::Operator;
use crate::{catch_up, environment, output, session};

/// `difato cluster save-keys`.
#[derive(Args)]
#[command(after_help = DETAILS)]
pub struct SaveKeysArgs {
    /// The file to create, or one of an earlier run to update.
    file: PathBuf,
    /// The operator's folder.
    #[arg(long, env = environment::DIR)]
    dir: PathBuf,
    /// Also print the keys as text, for a password manager. The text works wherever the file does.
    #[arg(long)]
    print: bool,
}

const DETAILS: &str = "\
The file has the settings and all keys of the folder, and is not encrypted. The admin key, and the
keys of servers that run elsewhere, then leave the folder. `difato cluster change --keys FILE` needs
it to change the servers, and to restore a backup. See docs/tasks/saving-keys.md.";

/// Runs `difato cluster save-keys`.
pub fn run(args: &SaveKeysArgs) -> Result<()> {
    if args.file == Path::new("-") {
        return Err(bad_input("the admin key moves into this file, so it needs a name, not -"));
    }
    if args.print {
        output::make_private()?;
    }
    check_is_set_up(&args.dir)?;
    let comparison = catch_up::compare(&args.dir)?;
    if let Some(saved) = args.file.is_file().then(|| SavedKeys::read(&args.file).ok()).flatten() {
        let servers = hosts::on_other_machines(&Folder::open(&args.dir)?);
        catch_up::settings::keep_saved_limits(&args.dir, &servers, &saved)?;
    }
    let folder = Folder::lock_as_owner(&args.dir)?;
    let moved = operator_folder::name_keys(&folder.misplaced_keys());
    let saved = folder.save_keys(&args.file, comparison.is_current)?;
    let keys = saved.space_keys();
    for blocked in keys.present().filter(|it| it.key.is_none()) {
        output::eprint(&format!(
            "the saved keys lack the key {} of the space {:?}; save them from the folder that has \
             made it, too",
            blocked.id, blocked.space
        ));
    }
    let lacking = saved.lacking_clients();
    let (at, file) = (args.dir.display(), args.file.display());
    if let Some(first) = lacking.first() {
        output::eprint(&format!(
            "{at} lacks the present keys of {} client(s), such as client {first}; keep those files \
             too, because only they open their secrets, or save from the folder that has them",
            lacking.len()
        ));
    }
    let moved = moved.map(|keys| format!(" Only that file has {keys} now.")).unwrap_or_default();
    let done = format!(
        "Saved the keys of {at} in {file}.{moved}\n\
         Keep two copies in safe places, apart from this machine and from the backups.\n\
         You need it to change the servers and to restore a backup. Whoever has it controls the \
         cluster."
    );
    if !args.print {
        return output::print(&done);
    }
    let text = saved.to_text()?;
    output::eprint(&format!(
        "{done}\nThe printed text works in place of the file. It has {} characters.",
        text.len()
    ));
    output::print(&text)
}

/// The set-up gives a cluster another identity, which an earlier file would not fit.
fn check_is_set_up(dir: &Path) -> Result<()> {
    let (folder, operator) = (Folder::open(dir)?, Operator::load(dir)?);
    let (runtime, query) = (session::runtime()?, operator.query_status(STATUS_TIMEOUT));
    let is_starting = PlanFile::read(&plan_path(&folder.paths))
        .is_ok_and(|it| it.plan().origin == Origin::Nothing && it.new.id() != folder.cluster.id());
    // Servers that were copied by hand have left their markers here.
    if is_starting || folder.has_never_run() && runtime.block_on(query).iter().all(Result::is_err) {
        return Err(bad_input(
            "nothing was saved, because this cluster is not set up yet; `difato status` shows how \
             to start it",
        ));
    }
    Ok(())
}
