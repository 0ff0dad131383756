//! `difato backup --check`: a backup goes in, and whether it can be restored comes out. It writes
//! nothing, and opens no connection.

use std::path::Path;

use anyhow::Result;
use cluster_folder::programs::Program;
use cluster_folder::saved_keys::SavedKeys;
use cluster_folder::space_keys::SpaceKeys;
use cluster_folder::state;
use cluster_folder::state::backup::Backup;
use cluster_folder::state::closed_spaces::name_spaces;
use cluster_folder::state::date;
use cluster_folder::state::loaded::StateFacts;
use coordination::KeyId;
use serde_json::json;
use shared_registers::cluster::{Paths, ProgramDigest};

use crate::commands::backup::args::BackupArgs;
use crate::error::bad_input;
use crate::health::operator_folder::read_saved_keys;
use crate::local::guest::try_for_others;
use crate::output;

pub(super) fn run(args: &BackupArgs) -> Result<()> {
    let saved = args.keys.as_deref().map(read_saved_keys).transpose()?;
    let mut backup = Backup::read(&args.file, args.before)?;
    let cluster = backup.settings().cluster()?;
    backup.check_clock(state::now())?;
    saved.iter().try_for_each(|saved| saved.check_cluster(&cluster, &args.file))?;
    // The folder may be lost when the backup is needed, so it gives no settings.
    backup.complete(saved.as_ref(), None)?;
    let program = cluster.program();
    let lookup = program.zip(args.dir.as_ref());
    let found = lookup.map(|(digest, dir)| Program::find(&Paths::new(dir), digest));
    let has_program = found.as_ref().map(Option::is_some);
    let try_out = |program: Program| try_for_others(&program, backup.trial());
    let program_loads = found.flatten().map_or(Ok(false), try_out)?;
    let StateFacts { is_loaded, encrypted, .. } = backup.use_up()?;
    let is_loaded = is_loaded || program_loads;
    backup.archive.check_files()?;
    let header = &backup.archive.header;
    let at_hand = match (&saved, &args.dir) {
        (Some(saved), _) => Some((saved.space_keys(), &saved.path)),
        (None, Some(dir)) if !encrypted.is_empty() => {
            Some((SpaceKeys::read(&Paths::new(dir))?, dir))
        }
        (None, _) => None,
    };
    let lacks = |(space, id): &&(String, _)| {
        at_hand.as_ref().is_none_or(|it| it.0.find(space, *id).is_none())
    };
    let closed = Vec::from_iter(encrypted.iter().filter(lacks).map(|it| it.0.as_str()));
    if let Some(saved) = &saved {
        check_keys(saved, &backup, &encrypted)?;
    }
    let encrypted = Vec::from_iter(encrypted.iter().map(|it| it.0.as_str()));
    let (order, taken) = (backup.archive.snapshot.delivered().0, date(header.taken_us));
    let (at, keys) = (args.file.display(), header.keys.len());
    if args.json {
        return output::print(&output::json_line(&json!({
            "file": at.to_string(), "order": order, "key_files": keys, "taken": taken,
            "may_be_stale": header.may_be_stale, "cluster_id": hex::encode(cluster.id().0),
            "state_loaded": is_loaded, "keys_checked": saved.is_some(),
            "encrypted_spaces": encrypted, "spaces_without_key": closed,
            "program": program.map(|digest| digest.to_string()), "folder_has_program": has_program,
        })));
    }
    let state = if is_loaded { ", and its state loads" } else { "" };
    let mut text = format!(
        "The backup of {taken} is whole{state}.\n\
         It has all requests up to number {order}."
    );
    if keys > 0 {
        text += &format!(" It also contains {keys} key files.");
    }
    if header.may_be_stale {
        text += "\nIt was made with --allow-stale, and may lack answered requests.";
    }
    text += &match &at_hand {
        _ if encrypted.is_empty() => String::new(),
        None => format!(
            "\nIt has no key for {}. Give --keys to look in the saved keys.",
            name_spaces(&encrypted)
        ),
        Some((_, at)) if closed.is_empty() => {
            format!("\nThe keys in {} open {}.", at.display(), name_spaces(&encrypted))
        }
        Some((_, at)) => format!(
            "\nThe keys in {} do NOT open {}. Give --keys to check the saved keys.",
            at.display(),
            name_spaces(&closed)
        ),
    };
    if let Some(digest) = program {
        text += &describe_program(digest, args.dir.as_deref().zip(has_program));
        if !is_loaded {
            text += "\nThe state was not loaded, because that needs the program to run here.";
        }
    }
    if let Some(saved) = &saved {
        let and_program = program.map_or("", |_| " and that program");
        let at = saved.path.display();
        text += &format!("\nWith {at}{and_program}, that is all that a restore needs.");
    }
    output::print(&text)
}

/// J3: a backup holds only the digest. `folder` says whether it has an intact copy of the program.
fn describe_program(digest: ProgramDigest, folder: Option<(&Path, bool)>) -> String {
    let found = match folder {
        Some((dir, true)) => format!("The folder {} has it.", dir.display()),
        Some((dir, false)) => {
            format!("The folder {} does NOT have it. Find the file with that sum.", dir.display())
        }
        None => "Give --dir to look for it in a folder.".to_owned(),
    };
    format!("\nA restore needs the program with the SHA-256 sum {digest}.\n{found}")
}

/// `encrypted` are the backup's spaces.
fn check_keys(saved: &SavedKeys, backup: &Backup, encrypted: &[(String, KeyId)]) -> Result<()> {
    let at = saved.path.display();
    if let Some(lacking) = saved.lacking(backup, encrypted)? {
        return Err(bad_input(format!(
            "the backup is whole, but {at} lacks {lacking}; update it with `difato cluster \
             save-keys`"
        )));
    }
    for id in backup.clients_without_key(saved) {
        output::eprint(&format!(
            "{at} lacks the newest key of client {id}, which a restore does not need; update it \
             with `difato cluster save-keys`"
        ));
    }
    Ok(())
}
