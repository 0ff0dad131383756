//! `difato cluster restore-keys`: the saved keys go in, and the operator's folder gets the key
//! files that it has lost.

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;
use cluster_folder::Folder;
use cluster_folder::clients::FORKED;
use cluster_folder::saved_keys::{PutBack, SavedKeys, put_back};
use cluster_folder::shell::quote_path;
use cluster_folder::space_keys::SpaceKeys;
use shared_registers::cluster::Paths;

use crate::health::operator_folder;
use crate::{catch_up, environment, output};

/// More files than this are only counted.
const MAX_NAMED_FILES: usize = 6;

/// `difato cluster restore-keys`.
#[derive(Args)]
#[command(after_help = DETAILS)]
pub struct RestoreKeysArgs {
    /// The saved keys in any form, or a client's copy of one file in keys/spaces; - is stdin.
    file: PathBuf,
    /// The operator's folder. If it does not exist, it is made anew.
    #[arg(long, env = environment::DIR)]
    dir: PathBuf,
    /// Also put back the admin key, and the keys of servers that run elsewhere.
    #[arg(long)]
    all: bool,
}

const DETAILS: &str = "\
It adds missing key files, and replaces damaged ones. Of two keys of a space, the newer is used, and
the older is kept for old backups. It needs no running cluster, but catches up with one that runs.
See docs/tasks/saving-keys.md.";

/// Runs `difato cluster restore-keys`.
pub fn run(args: &RestoreKeysArgs) -> Result<()> {
    let PutBack { names, displaced } =
        put_back(&args.dir, &args.file, args.all).or_else(|why| {
            // The cluster decides between rival client lists.
            if !format!("{why:#}").contains(FORKED) {
                return Err(why);
            }
            catch_up::try_compare(&args.dir);
            put_back(&args.dir, &args.file, args.all)
        })?;
    catch_up::try_compare(&args.dir);
    // Only now may the folder be as new as the file, and note that as its saved keys.
    if args.file.is_file() && Folder::open(&args.dir)?.saved_keys_are_outdated() {
        // The cluster may just have decided against the file's client list.
        let again = put_back(&args.dir, &args.file, args.all);
        if !SavedKeys::read(&args.file).is_ok_and(|saved| has_rival_list(&saved, &args.dir)) {
            again?;
        }
    }
    operator_folder::warn_if_readable(&args.file);
    let at = args.dir.display();
    let file = args.file.display();
    output::print(&match names.len() {
        0 => format!("{file} has no key that {at} needs."),
        1..=MAX_NAMED_FILES => format!("Put {} into {at}.", names.join(", ")),
        count => format!("Put {count} key files into {at}."),
    })?;
    displaced.iter().try_for_each(|text| output::print(text))?;
    if let Some(advice) = next_key_advice(args, names.is_empty()) {
        output::print(&advice)?;
    }
    let spaces = SpaceKeys::read(&Paths::new(&args.dir))?;
    for blocked in spaces.present().filter(|it| it.key.is_none()) {
        // Keys that were saved during `space encrypt` have the space's new key only as a spare.
        if spaces.find(&blocked.space, blocked.id).is_some() {
            let needed = [(blocked.space.clone(), blocked.id)];
            Folder::lock_as_owner(&args.dir)?.expect_spaces(&needed)?;
            continue;
        }
        output::eprint(&format!(
            "{at} still lacks the key {} of the space {:?}; run this again with newer saved keys, \
             or with the file of a client that has it (NAME.next if that client has switched, else \
             NAME.key)",
            blocked.id, blocked.space
        ));
    }
    operator_folder::remind(&args.dir);
    Ok(())
}

fn has_rival_list(saved: &SavedKeys, dir: &Path) -> bool {
    Folder::open(dir).and_then(|folder| saved.is_rival_of(&folder)).unwrap_or(false)
}

/// A client that switches leaves the old key in `NAME.key`.
fn next_key_advice(args: &RestoreKeysArgs, was_useless: bool) -> Option<String> {
    args.file.extension().filter(|it| *it == "key")?;
    let next = args.file.with_extension("next");
    let cause = "If the space has switched to a prepared key, a client has that";
    if !next.exists() {
        return was_useless.then(|| format!("{cause} in keys/spaces/NAME.next; name that file."));
    }
    Some(format!(
        "{cause} in another file:\n  difato cluster restore-keys --dir {} {}",
        quote_path(&args.dir),
        quote_path(&next)
    ))
}
