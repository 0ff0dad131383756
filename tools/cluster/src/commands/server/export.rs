//! `difato server export`: a cluster's folder goes in, and the bundle of one server comes out.

use anyhow::Result;
use cluster_folder::Folder;
use shared_registers::cluster::Cluster;
use shared_registers::ids::ServerId;

use crate::commands::server::args::ExportArgs;
use crate::{catch_up, output};

pub(super) fn run(args: &ExportArgs) -> Result<()> {
    // The servers that are still in the folder have never started.
    if Folder::open(&args.dir)?.servers().next().is_none() {
        catch_up::compare(&args.dir)?;
    }
    let folder = Folder::lock(&args.dir)?;
    let (id, _) = folder.cluster.server(args.id)?;
    let is_first = folder.export_server(id, output::for_bundle("sudo difato server install")?)?;
    if is_first
        && folder.cluster.application == coordination::NAME
        && Folder::is_operators(&folder.paths)
    {
        // The folder may be read-only, and the bundle is good all the same.
        let _ = folder.mark_unfitted(None);
    }
    output::eprint(&note(&folder.cluster, id, is_first));
    Ok(())
}

fn note(cluster: &Cluster, id: ServerId, is_first: bool) -> String {
    if is_first {
        return format!("exported server {id}; if the bundle is not installed, export it again");
    }
    let restored = match cluster.first_cluster_id {
        Some(_) => "; if no server has installed its first bundle, run `difato restore` again",
        None => "",
    };
    format!(
        "exported server {id}, which may have started before: it gets its records from the other \
         servers, and waits until all of them run{restored}"
    )
}
