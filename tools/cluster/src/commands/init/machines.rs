//! `--machines` of `difato cluster init`: the words of the list go in, and addresses come out.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anyhow::Result;
use shared_registers::cluster::names;

use crate::commands::init::args::MAX_F;
use crate::error::bad_input;

const HOST_PORT: u16 = 7000;
const GUEST_PORT: u16 = 7001;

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
    let (trusted, payload): (Vec<_>, Vec<_>) = addresses(words)?.into_iter().unzip();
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

/// The addresses of each machine's host agent and guest.
pub(crate) fn addresses(words: &[String]) -> Result<Vec<(SocketAddr, SocketAddr)>> {
    let is_separator = |c: char| c == ',' || c.is_whitespace();
    let machines = words.iter().flat_map(|word| word.split(is_separator));
    let hosts = machines.filter(|machine| !machine.is_empty()).map(address);
    hosts.map(|host| host.map(|host| (host, SocketAddr::new(host.ip(), GUEST_PORT)))).collect()
}

/// The address of a machine's host agent.
fn address(machine: &str) -> Result<SocketAddr> {
    let bare = machine.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_name = machine.starts_with(|c: char| c.is_ascii_alphanumeric())
        && machine.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let found = match bare.unwrap_or(machine).parse::<IpAddr>() {
        Ok(ip) => (!ip.is_unspecified()).then(|| SocketAddr::new(ip, HOST_PORT)),
        Err(_) if is_name => names::from_text(&format!("{machine}:{HOST_PORT}")).ok(),
        Err(_) => None,
    };
    found.ok_or_else(|| {
        let advice = if machine.contains('@') {
            "; put the user for ssh into ~/.ssh/config"
        } else if names::from_text(machine).is_ok() {
            "; for other ports than 7000 and 7001, use --trusted and --payload"
        } else {
            ""
        };
        bad_input(format!("{machine:?} is not the name or the address of a machine{advice}"))
    })
}
