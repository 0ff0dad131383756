//! Compares the capacity (U11) and the retention with the machines of a plan. Their offers go in.
//! The first settings of a cluster that has never run come out, or a lower capacity for one that
//! has, and warnings.

use anyhow::Result;
use cluster_folder::admin::Admin;
use cluster_folder::cluster_text::ClusterText;
use cluster_folder::fitting::{Held, held_by_plan};
use cluster_folder::plan_file::PlanFile;
use cluster_folder::state::loaded::StateFacts;
use guest_replica::sizing::Retention;
use shared_registers::cluster::ServerAddresses;
use shared_registers::ids::ServerId;

use super::offer::Offer;
use super::sealing;
use crate::health::finding::inflect;
use crate::health::fit;
use crate::health::level::Level;
use crate::local::fitting::{fit_now, is_tolerated};
use crate::local::room::Room;
use crate::remote::ssh;
use crate::session::Operator;
use crate::units::mebibytes;
use crate::{output, session};

/// Fits the `settings` of a cluster that has never run to its machines.
pub(super) fn choose(settings: &mut ClusterText, offers: &[Offer], is_vm: bool) -> Result<()> {
    let Some(mut first) = settings.first_settings()? else { return Ok(()) };
    let mut cluster = settings.cluster()?;
    cluster.f = offers.len() / 2;
    let each = offers.iter().map(|offer| offer.room.choose(&cluster, is_vm));
    if let Some(smallest) = each.min().filter(|_| first.automatic) {
        first.capacity = smallest;
    }
    settings.replace_first_settings(Some(&first))
}

/// Warns of the new machines that are too small for the cluster.
pub(super) fn warn(
    admin: &Admin,
    file: &PlanFile,
    offers: &[Offer],
    backup: Option<&StateFacts>,
) -> Result<()> {
    warn_of_retention(file, offers);
    let new = Vec::from_iter(file.new.servers.iter().zip(offers).filter(|it| !file.stays(it.0)));
    let capacity = match backup {
        _ if new.is_empty() => None,
        Some(backup) => backup.capacity,
        None if file.needs_seal() => {
            let reports = sealing::query(&Operator::of_client_0(&file.old, &admin.client_0)?)?;
            Level::of(&reports).and_then(Level::capacity)
        }
        None => file.first_settings().map(|first| first.capacity),
    };
    let Some(capacity) = capacity else { return Ok(()) };
    let mut small = Vec::new();
    for (server, offer) in new {
        let (room, is_vm) = (offer.room, file.attachment.server_settings.is_some());
        if room.held(&file.new, is_vm).by_memory_and_disk < capacity {
            small.push((server, room));
        }
    }
    describe_small(file, &small, capacity).inspect(|it| output::eprint(it));
    Ok(())
}

/// Warns if the messages for listeners cannot fit into the smallest guest, or into a snapshot.
fn warn_of_retention(file: &PlanFile, offers: &[Offer]) {
    let guests = file.new.servers.iter().zip(offers).map(|(server, offer)| {
        let is_vm = match offer.server.as_ref().filter(|_| file.stays(server)) {
            Some(present) => present.server_settings.is_some(),
            None => file.attachment.server_settings.is_some(),
        };
        (offer.room.guest_memory(is_vm), format!("the guest of {}", ssh::name(server)))
    });
    let (memory, smallest) = guests.min().unwrap_or_default();
    for warning in Retention::of(&file.new.limits).warnings(&smallest, memory) {
        output::eprint(&warning);
    }
}

/// One warning for all `small` machines. The smallest decides what happens to the capacity.
fn describe_small(
    file: &PlanFile,
    small: &[(&ServerAddresses, Room)],
    capacity: u64,
) -> Option<String> {
    let is_vm = file.attachment.server_settings.is_some();
    let (server, room) =
        small.iter().min_by_key(|(_, room)| room.held(&file.new, is_vm).by_memory_and_disk)?;
    let mut who = ssh::name(server);
    if small.len() > 1 {
        let ids = Vec::from_iter(small.iter().map(|(server, _)| ServerId(server.id)));
        who = format!("{} are too small: the smallest, {who},", inflect("<servers>", &ids));
    }
    let is_automatic = fit::is_automatic(capacity, file.first_settings().as_ref());
    let Some(lower) = room.lower(capacity, (&file.new, is_vm)).filter(|_| is_automatic) else {
        return room.warning(&who, capacity, (&file.new, is_vm));
    };
    if small.iter().all(|(_, room)| is_tolerated(capacity, room.held(&file.new, is_vm))) {
        return None;
    }
    let [old, new] = [capacity, lower].map(mebibytes);
    // A restore drops the history anyway.
    let history = if file.needs_seal() { ", but may drop old history" } else { "" };
    Some(format!(
        "{who} has {room}, so the capacity of {old} may fall to {new}; that deletes no \
         entries{history}; to keep the capacity, each server needs {}",
        Room::needed_for(capacity, &file.new, is_vm)
    ))
}

/// Notes what the plan's new machines hold, because the later steps have no offers.
pub(super) fn note_room(admin: &Admin, file: &PlanFile, offers: &[Offer]) -> Result<()> {
    let is_vm = file.attachment.server_settings.is_some();
    let new = file.new.servers.iter().zip(offers).filter(|(server, _)| !file.stays(server));
    let each = new.map(|(_, offer)| offer.room.held(&file.new, is_vm));
    each.reduce(Held::min).map_or(Ok(()), |held| admin.lock()?.write_plan_room(file, held))
}

/// Fits the capacity of the folder's generation to the plan's machines.
pub(super) fn fit(admin: &Admin, file: &PlanFile) -> Result<()> {
    session::runtime()?.block_on(fit_now(admin.paths.dir(), held_by_plan(&admin.paths, file)))
}
