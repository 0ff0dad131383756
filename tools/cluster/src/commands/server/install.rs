//! `difato server install`: a server's bundle goes in. Its folder comes out, whole
//! or not at all, and the unit runs.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Result, anyhow};
use cluster_folder::bundle::{Input, Party};
use cluster_folder::cluster_text::ClusterText;
use cluster_folder::programs::Program;
use cluster_folder::server_settings::with_wall_vm;
use cluster_folder::shell::quote_path;
use cluster_folder::{daily, new_folder, server_bundle};
use guest_replica::named::trial::Trial;
use guest_replica::sizing::Retention;
use nix::unistd::User;
use shared_registers::cluster::{Cluster, Paths, ServerAddresses};
use shared_registers::ids::ServerId;

use crate::addresses::is_here;
use crate::commands::server::args::InstallArgs;
use crate::error::bad_input;
use crate::local::guest::try_here;
use crate::local::machine;
use crate::local::room::Room;
use crate::remote::unit::{DIR, UNIT, start_unit, unit_user};
use crate::units::mebibytes;
use crate::{addresses, output};

pub(super) fn run(args: &InstallArgs) -> Result<()> {
    let owner = if args.dir.is_none() { Some(unit_user()?) } else { None };
    let dir = args.dir.as_deref().unwrap_or(Path::new(DIR));
    let mut input = Input::open(&args.file)?;
    let bundle = input.begin()?;
    let Party::Server(id) = bundle.party else {
        return Err(bundle.party.misdirected());
    };
    let (id, server) = bundle.cluster.server(id)?;
    check_unused(dir, &bundle.cluster, id)?;
    check_address(&bundle.cluster, id, &server.trusted)?;
    // Without the unit, the guest may be a virtual machine with an address of its own.
    if owner.is_some() {
        check_address(&bundle.cluster, id, &server.payload)?;
    }
    let check_host = if owner.is_some() { machine::check_units_host } else { machine::check_host };
    let room = Room::here(dir, 1);
    let check = |paths: &Paths| {
        check_program(paths, owner.as_ref())?;
        check_host(paths)?;
        check_capacity(paths, room)
    };
    server_bundle::install(dir, bundle, id, owner.as_ref(), check)?;
    if args.file != Path::new("-") {
        output::eprint(&format!(
            "delete {} and its copies: it holds keys, and must never be installed again",
            args.file.display()
        ));
    }
    if owner.is_none() {
        let dir = quote_path(dir);
        return output::print(&format!(
            "Installed server {id}. Start it with:\n  difato server run --dir {dir}"
        ));
    }
    daily::create_folder(&Paths::new(dir), owner.as_ref())?;
    start_unit().map_err(|why| {
        anyhow!(
            "server {id} is installed in {DIR}, but did not start: {why}; read `journalctl -u \
             {UNIT}`, and then run `systemctl enable --now {UNIT}`"
        )
    })?;
    output::print(&format!("Installed server {id} in {DIR}. The unit {UNIT} runs it."))
}

/// Warns if the retention, or the capacity with which the cluster began, does not fit this machine.
fn check_capacity(paths: &Paths, room: Room) -> Result<()> {
    let text = ClusterText::load(paths)?;
    let of @ (cluster, is_vm) = (&text.cluster()?, matches!(with_wall_vm(paths), Ok(Some(_))));
    for warning in Retention::of(&cluster.limits).warnings("this one", room.guest_memory(is_vm)) {
        output::eprint(&warning);
    }
    let Some(first) = text.first_settings()? else { return Ok(()) };
    if let Some(lower) = room.lower(first.capacity, of).filter(|_| first.automatic) {
        // The Ansible role reads the size from this line.
        output::eprint(&format!(
            "this machine has {room}; fit the capacity to it with `difato \
             cluster fit --at-most {}` on the operator's machine",
            mebibytes(lower)
        ));
        return Ok(());
    }
    room.warning("this machine", first.capacity, of).inspect(|it| output::eprint(it));
    Ok(())
}

/// Fails unless the program that the cluster names is in the bundle, and starts here (J6). It runs
/// as the server's `owner`, because it has its user's rights until it locks itself.
fn check_program(paths: &Paths, owner: Option<&User>) -> Result<()> {
    let user = owner.map(|user| (user.uid.as_raw(), user.gid.as_raw()));
    let program = Program::of_cluster(paths, &Cluster::load(paths)?)?;
    program.map_or(Ok(()), |program| try_here(&program, Trial { user, ..Trial::default() }))
}

fn check_unused(dir: &Path, new: &Cluster, id: ServerId) -> Result<()> {
    let (paths, at) = (Paths::new(dir), dir.display());
    if !paths.cluster_toml().exists() {
        return new_folder::check_unused(dir);
    }
    let old = Cluster::load(&paths)?;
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
