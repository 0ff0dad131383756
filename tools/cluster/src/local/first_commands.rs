//! What to try first on a cluster that runs on this machine.

use std::path::Path;

use cluster_folder::shell::quote_path;
use shared_registers::cluster::Cluster;

/// Commands to try on a running cluster, one on each line.
pub(crate) fn first_commands(dir: &Path, cluster: &Cluster) -> String {
    let (at, last) = (quote_path(dir), cluster.clients - 1);
    if cluster.application != coordination::NAME {
        return format!(
            "  difato listen --dir {at} --client {last}\n\
             \x20 difato send --dir {at} --client 0 hello world"
        );
    }
    let client = if last == 0 { " --client 0" } else { "" };
    format!(
        "  difato put --dir {at}{client} greeting hello\n\
         \x20 difato get --dir {at}{client} greeting\n\
         \x20 difato lock --dir {at}{client} nightly -- sleep 10"
    )
}
