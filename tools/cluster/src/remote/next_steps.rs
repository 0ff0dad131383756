//! Tells the operator how a new or restored cluster gets onto its machines. The cluster goes in,
//! and text with commands to paste comes out.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use cluster_folder::Folder;
use cluster_folder::saved_keys::USUAL_NAME;
use cluster_folder::server_settings::with_wall_vm;
use cluster_folder::shell::{quote, quote_path};
use shared_registers::cluster::{Cluster, Paths, ServerAddresses};

use crate::addresses;

fn open_ports(cluster: &Cluster) -> String {
    let ports = |of: fn(&ServerAddresses) -> SocketAddr| {
        let ports = BTreeSet::from_iter(cluster.servers.iter().map(|server| of(server).port()));
        Vec::from_iter(ports.iter().map(u16::to_string)).join(", ")
    };
    let (trusted, payload) = (ports(|server| server.trusted), ports(|server| server.payload));
    format!(
        "Open these TCP ports on the servers' machines:\n\
         \x20 {trusted}  only from the other servers\n\
         \x20 {payload}  from the other servers, the clients and this machine"
    )
}

fn if_wall_vm(dir: &Path, text: &'static str) -> &'static str {
    if matches!(with_wall_vm(&Paths::new(dir)), Ok(Some(_))) { text } else { "" }
}

/// The steps for a new cluster whose hosts make their own keys.
pub(crate) fn set_up(dir: &Path, cluster: &Cluster) -> String {
    format!(
        "{}\n{}Then install the package there, and start the servers:\n  {}\n{}",
        open_ports(cluster),
        if_wall_vm(dir, "Put the file difato-guest-image.deb beside difato.deb.\n"),
        start_servers(dir),
        after_set_up(dir, cluster)
    )
}

pub(crate) fn start_servers(dir: &Path) -> String {
    format!("difato cluster change --dir {} --package difato.deb", quote_path(dir))
}

/// The steps for a cluster whose servers' keys are in the folder.
pub(crate) fn export_servers(dir: &Path, cluster: &Cluster) -> String {
    let (at, mut text) = (quote_path(dir), open_ports(cluster));
    text += if_wall_vm(dir, "\nEach machine needs qemu-system-x86 and difato-guest-image.");
    text += "\nInstall the package difato on each machine. Then start the servers:\n";
    for ServerAddresses { id, trusted, .. } in &cluster.servers {
        let machine = quote(addresses::machine(trusted));
        text += &format!(
            "  difato server export --dir {at} --id {id} | ssh {machine} sudo difato server \
             install -\n"
        );
    }
    format!("{text}  difato status --dir {at}\n{}", after_set_up(dir, cluster))
}

pub(crate) fn after_set_up(dir: &Path, cluster: &Cluster) -> String {
    let step = if cluster.admin_key().is_none() {
        "Put the servers' keys away, in the one file that you keep for a disaster"
    } else if Paths::new(dir).keys().join("admin.key").exists() {
        "Put the admin key away, in the one file that you keep for a disaster"
    } else {
        "Fetch the file with your saved keys, which has the admin key, and update it"
    };
    let file = Folder::open(dir).ok().and_then(|folder| folder.saved_keys_path());
    let export = export_client(dir, cluster);
    // The clients of a restored cluster keep their ids.
    let clients = match cluster.first_cluster_id {
        Some(_) => export,
        None => {
            let set_up = set_up_client(dir);
            format!("{set_up}\nOr, for a machine that you keep up to date by hand:\n  {export}")
        }
    };
    format!(
        "{step}:\n  {}\nGive each client's machine a key of its own:\n  {clients}",
        save_keys(dir, &file.unwrap_or(USUAL_NAME.into())),
    )
}

fn set_up_client(dir: &Path) -> String {
    format!("difato client setup --dir {} MACHINE --package difato.deb", quote_path(dir))
}

pub(crate) fn export_client(dir: &Path, cluster: &Cluster) -> String {
    let id = u32::from(cluster.clients > 1);
    format!("difato client export --dir {} --id {id} --to MACHINE", quote_path(dir))
}

pub(crate) fn save_keys(dir: &Path, file: &Path) -> String {
    format!("difato cluster save-keys --dir {} {}", quote_path(dir), quote_path(file))
}

/// The command that gives a folder the keys which it lacks.
pub(crate) fn restore_keys(dir: &Path) -> String {
    format!("difato cluster restore-keys --dir {} {USUAL_NAME}", quote_path(dir))
}
