//! `difato server export`: a cluster's folder goes in, and the [bundle] of one server comes out.

use std::fs;

use anyhow::Result;
use cluster_folder::bundle::{Party, Writer};
use cluster_folder::cluster_text;
use cluster_folder::files::cannot_replace;
use cluster_folder::server_bundle::{
    add_snapshots, check_files, check_generation, check_records_were_taken, give_away,
    lock_registers,
};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;

use crate::commands::server::args::ExportArgs;
use crate::error::bad_input;
use crate::output;

pub(super) fn run(args: &ExportArgs) -> Result<()> {
    let paths = Paths::new(&args.dir);
    let cluster = Cluster::load(&paths)?;
    let (id, _) = cluster.server(args.id)?;
    let stdout = output::for_bundle("sudo difato server install")?;
    let _locks = (cluster_text::lock(&paths)?, lock_registers(&paths, id)?);
    check_generation(&paths, &cluster, id)?;
    let mut keys = [paths.host_keys(id), paths.guest_keys(id)].into_iter();
    if let Some(missing) = keys.find(|key| matches!(key.try_exists(), Ok(false))) {
        return Err(bad_input(format!(
            "there is no {}; put back keys/host-{id}.key and keys/guest-{id}.key, and nothing else, \
             from your backup of the keys",
            missing.display()
        )));
    }
    check_files(&paths, id)?;
    check_records_were_taken(&paths, &cluster, id)?;
    // Earlier releases made empty markers. Those were copied by hand, so they may be used up.
    let fresh = paths.fresh(id);
    if fresh.metadata().is_ok_and(|marker| marker.len() == 0) {
        fs::remove_file(&fresh).map_err(|error| cannot_replace(&fresh, error))?;
    }
    let is_first = fresh.exists() || paths.read_file(id).exists();
    let mut writer = Writer::start(stdout, &paths, &Party::Server(id.0))?;
    add_snapshots(&mut writer, &paths, id)?;
    writer.finish(|| {
        if is_first {
            give_away(&paths, id).map_err(|error| cannot_replace(&paths.registers(id), error))?;
        }
        Ok(())
    })?;
    output::eprint(&note(&cluster, id, is_first));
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
