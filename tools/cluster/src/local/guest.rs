//! `--guest`: a program's name goes in, and what each guest runs comes out.

use std::env;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cluster_folder::shell::quote_path;
use nix::unistd::{AccessFlags, access};
use shared_registers::ids::ServerId;

use crate::error::bad_input;
use crate::local::supervisor::{Program, Programs};

/// Lets all `n` guests run the program, if there is one.
pub(crate) fn programs(name: Option<&Path>, n: usize) -> Result<Programs> {
    let Some(name) = name else { return Ok(Programs::new()) };
    let program = Program { path: find(name)?, fault: None, standalone: true, subcommand: None };
    Ok(ServerId::all(n).map(|id| (id, program.clone())).collect())
}

/// Looks a name without a slash up in `PATH`, as a shell does, and then in the current folder.
pub(crate) fn find(name: &Path) -> Result<PathBuf> {
    let can_run = |path: &PathBuf| path.is_file() && access(path, AccessFlags::X_OK).is_ok();
    let search = env::var_os("PATH").filter(|_| name.parent() == Some(Path::new("")));
    let folders = search.iter().flat_map(env::split_paths).chain([".".into()]);
    folders.map(|folder| folder.join(name)).find(can_run).ok_or_else(|| {
        let word = quote_path(name);
        bad_input(if name.is_file() {
            format!("--guest {word} is not executable; run `chmod +x {word}`")
        } else {
            format!("there is no program {word}; build it, and give its file to --guest")
        })
    })
}
