//! `difato migrate --into`: writes a cluster with larger rings, and says how it reaches the machines
//! and the clients.

use std::path::Path;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::shell::quote_path;
use cluster_folder::state::regrow::{self, Regrown};
use cluster_folder::state::restore::missing_keys;

use super::args::MigrateArgs;
use crate::health::level::finish_command;
use crate::remote::{machines, next_steps, unit};
use crate::{addresses, output};

pub(super) fn run(args: &MigrateArgs, into: &Path) -> Result<()> {
    let regrown = regrow::run(&args.dir, &args.servers, into, args.ring_bytes)?;
    regrown.left_out.iter().for_each(|why| output::eprint(why));
    let folder = Folder::open(into)?;
    output::print(&summary(&folder, &regrown))?;
    output::print(&format!("Next:\n{}", steps(&folder, &regrown).join("\n")))
}

fn summary(Folder { paths, cluster }: &Folder, regrown: &Regrown) -> String {
    let witnesses: Vec<_> = regrown.witnesses.iter().map(|id| id.0.to_string()).collect();
    let verb = if regrown.was_there { "An earlier run has written" } else { "Wrote" };
    format!(
        "{verb} {}, with all requests up to number {} and rings of {} bytes. The state is from the \
         records of servers {}.\n\
         The new cluster id is {}. The old folders are unchanged.\n\
         THE OLD SERVERS MUST NEVER START AGAIN, and you must use only this one new folder. Two \
         clusters would give out the same locks and revisions. If the old servers have run since \
         their folders were copied, delete the new folder, and begin again with new copies.",
        paths.dir().display(),
        regrown.delivered,
        cluster.limits.ring_bytes,
        witnesses.join(", "),
        hex::encode(cluster.id().0),
    )
}

fn steps(Folder { paths, cluster }: &Folder, regrown: &Regrown) -> Vec<String> {
    let (dir, at) = (paths.dir(), quote_path(paths.dir()));
    let mut steps = Vec::new();
    let missing = missing_keys(paths, cluster);
    if !missing.is_empty() {
        steps.push(format!(
            "None of the folders has {}. Copy them into {at}/keys from their server or your saved \
             keys, and run `difato migrate --dir {at}`. If they are lost, start only the other \
             servers, and run `difato retire --dir {at} --id ID` for that one.",
            missing.join(", ")
        ));
    }
    for id in &regrown.retired {
        steps.push(format!("Server {id} stays retired, so leave it out of the following steps."));
    }
    if addresses::span_machines(&cluster.servers) {
        steps.push(format!(
            "On each server's machine, disable whatever has started the old server, and move its \
             folder away. The new one goes to {}.",
            unit::DIR
        ));
        steps.push(next_steps::export_servers(dir, cluster));
    } else {
        steps.push(format!(
            "Move the old folders away, and start the servers:\n  difato cluster up {at}"
        ));
    }
    for file in &regrown.other_settings {
        steps.push(format!(
            "All servers get {at}/server.toml. {} differs from it, so put those settings back on \
             that server, and restart it.",
            file.display()
        ));
    }
    steps.push(format!("Once all servers run, finish the upgrade:\n  {}", finish_command(dir)));
    steps.push(format!(
        "Clients do not find the new cluster by themselves. Copy {at}/cluster.toml into each \
         client's folder, run `difato migrate` there, and restart its programs. The exporter and the \
         dashboard also need {at}/keys/operator.key. Leases go on from where they stood, but a \
         request that had no answer yet may or may not have taken effect."
    ));
    steps.extend(machines::after_restore(dir));
    if !addresses::span_machines(&cluster.servers) {
        let file = Path::new(cluster_folder::saved_keys::USUAL_NAME);
        steps.push(format!("Save the keys:\n  {}", next_steps::save_keys(dir, file)));
    }
    steps.push("Make a new backup, and then delete the old folders and their copies.".to_owned());
    steps
}
