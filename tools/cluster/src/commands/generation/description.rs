//! Tells the operator what a plan will do.

use cluster_folder::plan_file::PlanFile;
use protocol::generation::Origin;
use shared_registers::cluster::{Cluster, Durability};

use crate::health::warnings;
use crate::remote::ssh;

/// What the plan does to the `present` generation.
pub(super) fn describe(file: &PlanFile, present: &Cluster) -> String {
    let (n, f) = (file.new.n(), file.new.f);
    let (data, others) = match file.plan().origin {
        Origin::Seal { .. } => ("The data stays, and running clients follow.", "is new"),
        Origin::Backup(_) => ("The backup replaces all data.", "gets the backup"),
        Origin::Nothing => ("The cluster has never run, and starts empty.", "is new"),
    };
    let servers = if n == 1 { "server" } else { "servers" };
    let mut text = format!("Plan: {n} {servers} (f = {f}) with new keys. {data}");
    for server in &file.new.servers {
        let fate = if file.stays(server) { "stays" } else { others };
        text += &format!("\n  {} {fate}", ssh::name(server));
    }
    for server in file.leaving(present).iter().filter(|_| file.plan().origin != Origin::Nothing) {
        text += &format!("\n  the present {} leaves", ssh::name(server));
    }
    let is_quick =
        file.new.limits.durability == Durability::Disk && !file.attachment.always_sync_first;
    if is_quick && file.attachment.stays.contains(&false) {
        text += "\nNew machines get `always_sync_first = false`, as in this folder.";
    }
    if f == 0 {
        text += &format!("\n{}", warnings::alone());
    }
    text
}
