//! `--machines` of `difato cluster init`: the words of the list go in, and addresses come out.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Result;

use crate::addresses;
use crate::commands::init::args::MAX_F;
use crate::error::bad_input;

/// The machines of a new cluster.
pub(super) struct Machines {
    pub(super) f: usize,
    pub(super) trusted: Vec<SocketAddr>,
    pub(super) payload: Vec<SocketAddr>,
}

/// The list may have spaces, so it also swallows a folder that is named after it.
pub(super) fn take_folder(words: &mut Vec<String>) -> Result<PathBuf> {
    match &words[..] {
        [.., list, last] if !list.ends_with(',') && !last.contains(',') => {
            Ok(words.pop().unwrap_or_default().into())
        }
        _ => Err(bad_input("the new folder is not named; give DIR first, or set DIFATO_DIR")),
    }
}

/// `f` is the value of `--f`.
pub(super) fn parse(words: &[String], f: Option<u16>) -> Result<Machines> {
    let (trusted, payload): (Vec<_>, Vec<_>) = addresses::of_machines(words)?.into_iter().unzip();
    let (n, most) = (trusted.len(), 2 * MAX_F as usize + 1);
    if let Some(f) = f.filter(|f| 2 * usize::from(*f) + 1 != n) {
        return Err(bad_input(format!("--f {f} needs {} machines, not {n}", 2 * f + 1)));
    }
    // One machine is more likely a mistake, so it needs `--f 0`.
    if f.is_none() && (n % 2 == 0 || !(3..=most).contains(&n)) {
        return Err(bad_input(format!(
            "--machines needs an odd number of machines from 3 to {most}, not {n}"
        )));
    }
    Ok(Machines { f: n / 2, trusted, payload })
}
