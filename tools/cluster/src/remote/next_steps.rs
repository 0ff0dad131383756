//! Tells the operator how a new or restored cluster gets onto its machines. The cluster goes in,
//! and text with commands to paste comes out.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use cluster_folder::shell::{quote, quote_path};
use shared_registers::cluster::{Cluster, ServerAddresses};

use crate::addresses;

/// The steps for a cluster on several machines.
pub(crate) fn on_machines(dir: &Path, cluster: &Cluster) -> String {
    let at = quote_path(dir);
    let ports = |of: fn(&ServerAddresses) -> SocketAddr| {
        let ports = BTreeSet::from_iter(cluster.servers.iter().map(|server| of(server).port()));
        Vec::from_iter(ports.iter().map(u16::to_string)).join(", ")
    };
    let (trusted, payload) = (ports(|server| server.trusted), ports(|server| server.payload));
    let mut text = format!(
        "Open these TCP ports on the servers' machines:\n\
         \x20 {trusted}  only from the other servers\n\
         \x20 {payload}  from the other servers, the clients and this machine\n\
         Install the package difato on each machine. Then start the servers:\n"
    );
    for ServerAddresses { id, trusted, .. } in &cluster.servers {
        let machine = quote(addresses::machine(trusted));
        text += &format!(
            "  difato server export --dir {at} --id {id} | ssh {machine} sudo difato server \
             install -\n"
        );
    }
    // One id serves one command at a time, and a lock's command may run another.
    let client = ["0", "1", "1-2", "1-3"][cluster.clients.min(4) as usize - 1];
    format!(
        "{text}  difato status --dir {at}\n\
         Give each client's machine ids of its own, one for each command that runs at a time:\n\
         \x20 difato client export --dir {at} --id {client} | ssh MACHINE difato client install -\n\
         When all servers run, save the keys in a safe place, and remove the servers':\n\
         \x20 (umask 077; tar -czf all-keys.tar.gz -C {at} keys)\n\
         \x20 rm {at}/keys/host-* {at}/keys/guest-*"
    )
}
