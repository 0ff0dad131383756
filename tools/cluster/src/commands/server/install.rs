//! `difato server install`: a server's [bundle](crate::bundle) goes in. Its folder comes out, whole
//! or not at all, and the unit runs.

use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{chown, lchown};
use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, io};

use anyhow::{Context, Result, anyhow, bail};
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;
use nix::unistd::{Uid, User};
use shared_registers::cluster::{Cluster, Paths, ServerAddresses, names};
use shared_registers::ids::ServerId;

use super::{DIR, UNIT, export};
use crate::bundle::{Input, Party};
use crate::commands::members;
use crate::commands::server::args::InstallArgs;
use crate::error::bad_input;
use crate::files::sync_all;
use crate::remote::ssh;
use crate::shell::quote_path;
use crate::{addresses, new_folder, output};

pub(super) fn run(args: &InstallArgs) -> Result<()> {
    let owner = if args.dir.is_none() { Some(unit_user()?) } else { None };
    let dir = args.dir.as_deref().unwrap_or(Path::new(DIR));
    let mut input = Input::open(&args.file)?;
    let bundle = input.begin()?;
    let Party::Server(id) = bundle.party else {
        return Err(bad_input("this is a client's bundle; give it to `difato client install`"));
    };
    let (id, server) = bundle.cluster.server(id)?;
    check_unused(dir, &bundle.cluster, id)?;
    check_address(&bundle.cluster, id, &server.trusted)?;
    // Without the unit, the guest may be a virtual machine with an address of its own.
    if owner.is_some() {
        check_address(&bundle.cluster, id, &server.payload)?;
    }
    new_folder::create(dir, |paths| {
        bundle.unpack(paths)?;
        export::check_files(paths, id)?;
        members::write_derived(paths)?;
        members::keys::remove_fixed_keys(paths)?;
        owner
            .iter()
            .try_for_each(|user| give(paths.dir(), user))
            .and_then(|()| sync_all(paths.dir(), 0))
            .with_context(|| format!("cannot store the files of {}", dir.display()))
    })?;
    if args.file != Path::new("-") {
        output::eprint(&format!(
            "delete {} and its copies: it holds keys, and must never be installed again",
            args.file.display()
        ));
    }
    let Some(owner) = owner else {
        let dir = quote_path(dir);
        return output::print(&format!(
            "Installed server {id}. Start it with:\n  difato server run --dir {dir}"
        ));
    };
    // A mount point has kept its owner.
    chown(dir, Some(owner.uid.as_raw()), Some(owner.gid.as_raw()))
        .with_context(|| format!("cannot give {DIR} to the user {UNIT}"))?;
    start_unit().map_err(|why| {
        anyhow!(
            "server {id} is installed in {DIR}, but did not start: {why}; read `journalctl -u \
             {UNIT}`, and then run `systemctl enable --now {UNIT}`"
        )
    })?;
    output::print(&format!("Installed server {id} in {DIR}. The unit {UNIT} runs it."))
}

pub(crate) fn unit_user() -> Result<User> {
    if !Uid::effective().is_root() {
        return Err(bad_input(format!(
            "only root can install a server in {DIR}; use sudo, or name a folder with --dir"
        )));
    }
    User::from_name(UNIT).context("cannot look up users")?.ok_or_else(|| {
        bad_input(format!(
            "there is no user {UNIT}; install the package difato first, or name a folder with --dir"
        ))
    })
}

fn check_unused(dir: &Path, new: &Cluster, id: ServerId) -> Result<()> {
    let (paths, at) = (Paths::new(dir), dir.display());
    let Ok(old) = Cluster::load(&paths) else { return new_folder::check_unused(dir) };
    Err(bad_input(if old.id() != new.id() {
        format!(
            "{at} belongs to another cluster and was not changed; to replace it, stop its server \
             and move the folder away"
        )
    } else if paths.host_keys(id).exists() {
        format!("server {id} is installed already in {at}, and nothing was changed")
    } else {
        format!(
            "{at} has other files of this cluster and was not changed; install server {id} on its \
             own machine"
        )
    }))
}

/// Refuses an address on which the server could not listen.
fn check_address(cluster: &Cluster, id: ServerId, address: &SocketAddr) -> Result<()> {
    let found = is_here(address).map_err(|why| {
        bad_input(format!("{why}; make it the name of an address of the machine of server {id}"))
    });
    if found? {
        return Ok(());
    }
    let is_meant =
        |other: &&ServerAddresses| other.id != id.0 && is_here(&other.trusted) == Ok(true);
    let advice = match cluster.servers.iter().find(is_meant) {
        Some(other) => format!("it is the machine of server {}", other.id),
        None => {
            "if it is the right machine behind NAT, as in a cloud, give the server its private \
                 address with `difato server move`, and export it again"
                .to_owned()
        }
    };
    let address = addresses::machine(address);
    Err(bad_input(format!(
        "this machine does not have {address}, the address of server {id}; {advice}"
    )))
}

/// Whether this machine has the address.
pub(crate) fn is_here(address: &SocketAddr) -> Result<bool, String> {
    let found = names::find(address, 0).map_err(|why| why.replace("; trying again", ""))?;
    let (ip, own) = (found.ip().to_canonical(), own_addresses().map_err(|it| format!("{it:#}"))?);
    Ok(ip.is_loopback() || ip.is_unspecified() || own.contains(&ip))
}

fn own_addresses() -> Result<Vec<IpAddr>> {
    let ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|it| it.ip().into());
        v4.or(address.as_sockaddr_in6().map(|it| it.ip().into()))
    };
    let interfaces = getifaddrs().context("cannot list this machine's addresses")?;
    Ok(interfaces.filter_map(|interface| ip(interface.address?)).collect())
}

/// Gives a tree to a user. A folder comes after its entries, so the user cannot redirect root.
fn give(path: &Path, user: &User) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| give(&entry?.path(), user))?;
    }
    lchown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
}

fn start_unit() -> Result<()> {
    for words in [["enable", "--now"], ["is-active", "--quiet"]] {
        let ended = Command::new("systemctl").args(words).arg(UNIT).stdin(Stdio::null()).output();
        let ended = ended.map_err(|error| anyhow!("cannot run systemctl: {error}"))?;
        if !ended.status.success() {
            bail!(ssh::one_line(&ended.stderr).unwrap_or_else(|| "the unit is not active".into()));
        }
    }
    Ok(())
}
