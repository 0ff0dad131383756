//! `difato migrate`: converts a folder of an earlier release, and says what is left to do.

pub mod args;
mod rings;

use std::path::Path;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::migrate::{self, Findings, Outcome};
use cluster_folder::saved_keys::USUAL_NAME;
use cluster_folder::shell::quote_path;
use shared_registers::cluster::{Paths, ServerSettings, Wall};
use shared_registers::ids::ClientId;

use self::args::MigrateArgs;
use crate::error::{CheckFailed, bad_input};
use crate::health::level::finish_command;
use crate::output;

/// A folder may have thousands of key files, so further findings are only counted.
const MAX_LISTED: usize = 20;

/// Runs `difato migrate`.
pub fn run(args: &MigrateArgs) -> Result<()> {
    if args.check {
        return check(&args.dir);
    }
    if let Some(into) = &args.into {
        return rings::run(args, into);
    }
    let Outcome { findings, new_admin_key } = migrate::run(&args.dir, args.admin_key)?;
    let folder = Folder::open(&args.dir)?;
    let at = args.dir.display();
    let mut mended = [&findings.required[..], &findings.optional].concat();
    mended.extend(new_admin_key.map(|_| "cluster.toml lacks `admin_key`".to_owned()));
    if !mended.is_empty() {
        output::print(&format!("Migrated {at}, and repaired what was found:{}", list(&mended)))?;
    } else if findings.unread.is_empty() && !findings.has_small_rings {
        output::print(&format!("{at} needs no migration."))?;
    } else {
        output::print(&format!("Nothing was changed in {at}."))?;
    }
    warn_of_damage(&findings);
    let has_own_new_key = new_admin_key.is_some() && args.admin_key.is_none();
    let steps = next_steps(&folder, &findings, has_own_new_key);
    if !steps.is_empty() {
        output::print(&format!("Next:\n  {}", steps.join("\n  ")))?;
    }
    check_all_were_read(&args.dir, &findings)
}

fn check(dir: &Path) -> Result<()> {
    let findings = migrate::check(dir)?;
    let at = dir.display();
    warn_of_damage(&findings);
    if findings.required.is_empty() && !findings.has_small_rings {
        check_all_were_read(dir, &findings)?;
        let mut text = format!("{at} needs no migration.");
        if !findings.optional.is_empty() {
            text += &format!(" One would still repair this:{}", list(&findings.optional));
        }
        return output::print(&text);
    }
    let mut all = [&findings.required[..], &findings.optional].concat();
    let advice = if findings.has_small_rings {
        all.push("cluster.toml has rings that are too small for this release".to_owned());
        small_rings_step(dir)
    } else {
        format!("Stop its programs, and run `difato migrate --dir {}`.", quote_path(dir))
    };
    output::print(&format!("{at} needs a migration:{}\n{advice}", list(&all)))?;
    Err(CheckFailed.into())
}

/// One indented line for each sentence.
fn list(sentences: &[String]) -> String {
    let mut text: String =
        sentences.iter().take(MAX_LISTED).map(|sentence| format!("\n  {sentence}")).collect();
    if sentences.len() > MAX_LISTED {
        text += &format!("\n  and {} more", sentences.len() - MAX_LISTED);
    }
    text
}

fn warn_of_damage(findings: &Findings) {
    for sentence in &findings.damaged {
        output::eprint(&format!("{sentence}; no release can read it, so it stays as it is"));
    }
}

fn check_all_were_read(dir: &Path, findings: &Findings) -> Result<()> {
    let Some(first) = findings.unread.first() else { return Ok(()) };
    Err(bad_input(format!(
        "{} file(s) in {} could not be read, such as {first}; check them as root with --check, \
         and let the folder's owner read those that need a migration",
        findings.unread.len(),
        dir.display()
    )))
}

fn small_rings_step(dir: &Path) -> String {
    let is_operators = Paths::new(dir).client_keys(ClientId(0)).exists();
    let operators = if is_operators { quote_path(dir) } else { "OPERATORS_DIR".into() };
    format!(
        "The rings are too small for this release, and register files cannot grow. Stop all \
         servers, and run `difato migrate --dir {} --into NEW`, followed by copies of the servers' \
         folders if they are on other machines.",
        operators
    )
}

/// What is left to do for the whole cluster, as far as this folder shows it.
fn next_steps(folder: &Folder, findings: &Findings, has_own_new_key: bool) -> Vec<String> {
    let Folder { paths, cluster } = folder;
    let dir = quote_path(paths.dir());
    let is_operators = Folder::is_operators(paths) && !findings.lacks_operator_key;
    let is_unfinished = findings.has_fixed_keys || has_own_new_key;
    let mut steps = Vec::new();
    match cluster.admin_key() {
        Some(key) if is_operators && is_unfinished => steps.push(format!(
            "Migrate each other folder of this cluster with this admin key: those of servers and \
             clients, and all copies of this one. A copy would otherwise make a key of its \
             own.\n    difato migrate --dir DIR --admin-key {}",
            hex::encode(key.bytes())
        )),
        None => steps.push(
            "Run this again with --admin-key and the `admin_key` of the operator's cluster.toml. \
             Until then, this folder cannot follow `difato cluster change`."
                .to_owned(),
        ),
        Some(_) => {}
    }
    if findings.lacks_operator_key {
        steps.push(
            "Replace keys/operator.key by that of the operator's migrated folder, because servers \
             no longer accept this one."
                .to_owned(),
        );
    }
    let lacks_wall = ServerSettings::load(paths).is_ok_and(|own| own.wall == Some(Wall::None));
    if lacks_wall && !findings.required.is_empty() {
        steps.push(
            "This server's guest has no wall. To switch one on, see docs/tasks/migrating.md."
                .to_owned(),
        );
    }
    if findings.has_small_rings {
        steps.push(small_rings_step(paths.dir()));
    } else if is_operators && is_unfinished {
        steps.push(format!("Start all servers, and run:\n    {}", finish_command(paths.dir())));
        steps.push(format!(
            "Save the keys, and make a new backup:\n    difato cluster save-keys --dir {dir} \
             {USUAL_NAME}"
        ));
    }
    steps
}
