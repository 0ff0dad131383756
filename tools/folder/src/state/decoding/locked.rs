//! All that runs in a decoder, behind the lock. Questions go in, and answers come out.
//!
//! | module | job |
//! |---|---|
//! | `replay` | turns one read file and a snapshot into the cluster's state |
//! | `in_flight` | commits the batches whose votes are not in the read file yet |

mod in_flight;
mod replay;

use std::fs::File;
use std::io;
use std::sync::Arc;

use coordination::Service;
use guest_replica::decoder::Channel;
use guest_replica::offline::StoreReader;
use protocol::application::Application;
use protocol::limits::{MAX_MANIFEST_BYTES, MAX_PART_BYTES};
use protocol::snapshot::{Content, Manifest, NotCut, Part, Snapshot, restore_application};
use shared_registers::cluster::Cluster;
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{Micros, OrderNumber, ServerId};
use shared_registers::words::MappedReadOnly;

use super::wire::{self, NotReplayed, Question};
use super::{is_protocols, space};
use crate::cluster_text::ClusterText;

/// Answers until the command closes the channel. `file` is a disk or a read file.
pub(super) fn answer_all(channel: &mut Channel, file: File) -> io::Result<()> {
    let mut disk = None;
    loop {
        match serde_json::from_slice(&channel.bytes(u64::MAX)?)? {
            Question::OpenDisk { bytes } => {
                disk = Some(StoreReader::of_disk(file.try_clone()?, bytes));
                send_found(channel, None)
            }
            Question::ManifestOnDisk { digest } => {
                let found = disk.as_ref().and_then(|disk| disk.manifest(Digest(digest)));
                send_found(channel, found.as_deref())
            }
            Question::PartOnDisk => {
                let entry = wire::entry(channel)?;
                send_found(channel, disk.as_ref().and_then(|disk| disk.part(&entry)).as_deref())
            }
            Question::Outline { n } => outline(channel, n),
            Question::Verify { cluster } => verify(channel, &ClusterId(cluster)),
            Question::Successor => {
                let next = snapshot(channel)?.successor();
                send_found(channel, next.as_ref().map(|id| &id.0[..]))
            }
            Question::Continue(plan) => {
                let first = snapshot(channel)?.continued_by(&plan);
                send_initial(channel, first.ok())
            }
            Question::Restore { cluster, now } => {
                let first = snapshot(channel)?.restored_as(&ClusterId(cluster), now);
                send_initial(channel, first.ok())
            }
            Question::Carry { cluster } => {
                let first = snapshot(channel)?.carried_into(&ClusterId(cluster));
                send_initial(channel, first.ok())
            }
            Question::Cut { cluster, before } => cut(channel, &ClusterId(cluster), before),
            Question::Replay { cluster, id, file_bytes } => {
                let cluster = Cluster::parse(&cluster).map_err(io::Error::other)?;
                replay(channel, MappedReadOnly::map_sized(&file, file_bytes)?, &cluster, id)
            }
            Question::Service { settings, now } => service(channel, &settings, now),
            Question::Space { settings, now, name } => {
                let parts = wire::parts(channel)?;
                let service = load_service(channel, &settings, &parts)?;
                service.map_or(Ok(()), |service| space::send(channel, &service, &name, now))
            }
        }?;
    }
}

fn send_found(to: &mut Channel, found: Option<&[u8]>) -> io::Result<()> {
    to.send_flag(found.is_some())?;
    found.map_or(Ok(()), |bytes| to.send_bytes(bytes))
}

/// Reads what [`wire::send_snapshot`] has sent.
fn snapshot(from: &mut Channel) -> io::Result<Snapshot> {
    let n = from.number()? as usize;
    let encoded = from.bytes(MAX_MANIFEST_BYTES)?;
    let (checkpoint, manifest) = Manifest::decode_kept(&encoded, n).map_err(io::Error::other)?;
    let mut parts = Vec::new();
    for entry in manifest.parts {
        let part = if from.flag()? { wire::part(from)? } else { Part::placeholder(entry) };
        parts.push(Arc::new(part));
    }
    Snapshot::assemble(checkpoint, encoded.into(), parts).map_err(io::Error::other)
}

fn content_of(manifest: &Manifest, parts: &[Arc<Part>]) -> Content {
    let Manifest { delivered, time, skipped, first, .. } = *manifest;
    Content { delivered, time, skipped, first, parts: parts.to_vec() }
}

/// The command has the application's parts.
fn send_content(to: &mut Channel, mut content: Content) -> io::Result<()> {
    content.parts.retain(|part| is_protocols(part.entry().kind));
    wire::send_numbers(to, &content)?;
    to.send_number(content.parts.len() as u64)?;
    content.parts.into_iter().try_for_each(|part| wire::send_part(to, &part))
}

fn send_initial(to: &mut Channel, first: Option<Snapshot>) -> io::Result<()> {
    to.send_flag(first.is_some())?;
    let Some(first) = first else { return Ok(()) };
    let manifest = Manifest::decode(first.manifest(), first.checkpoint());
    send_content(to, content_of(&manifest.map_err(io::Error::other)?, first.parts()))
}

fn outline(channel: &mut Channel, n: usize) -> io::Result<()> {
    let decoded = Manifest::decode_kept(&channel.bytes(MAX_MANIFEST_BYTES)?, n);
    channel.send_flag(decoded.is_ok())?;
    let Ok((checkpoint, manifest)) = decoded else { return Ok(()) };
    for number in [checkpoint.term.0, checkpoint.batch.0].into_iter().chain(checkpoint.cut) {
        channel.send_number(number)?;
    }
    wire::send_numbers(channel, &content_of(&manifest, &[]))?;
    channel.send_number(manifest.parts.len() as u64)?;
    manifest.parts.iter().try_for_each(|entry| wire::send_entry(channel, entry))
}

fn verify(channel: &mut Channel, cluster: &ClusterId) -> io::Result<()> {
    let entry = wire::entry(channel)?;
    let part = Part::verified(entry, channel.bytes(MAX_PART_BYTES)?.into(), cluster);
    channel.send_flag(part.is_ok())?;
    part.map_or(Ok(()), |part| wire::send_lengths(channel, &part))
}

fn cut(channel: &mut Channel, cluster: &ClusterId, before: OrderNumber) -> io::Result<()> {
    let cut = snapshot(channel)?.before(cluster, before);
    channel.send_flag(matches!(cut, Err(NotCut::Executed(_))))?;
    match cut {
        Err(NotCut::Executed(last)) => channel.send_number(last.0),
        cut => send_initial(channel, cut.ok()),
    }
}

fn replay(
    channel: &mut Channel,
    read_file: MappedReadOnly,
    cluster: &Cluster,
    id: ServerId,
) -> io::Result<()> {
    let from = channel.flag()?.then(|| snapshot(channel)).transpose()?;
    let state = replay::state(read_file, cluster, id, from);
    channel.send_flag(state.is_ok())?;
    match state {
        Ok(state) => {
            let (term, batch) = state.progress;
            wire::send_optional(channel, term.map(|term| term.0))?;
            channel.send_number(batch.0)?;
            send_content(channel, state.content)
        }
        Err(why) => wire::send_one_of(channel, &NotReplayed::ALL, &why),
    }
}

/// Loads the coordination service, and says whether that has worked.
fn load_service(
    channel: &mut Channel,
    settings: &[u8],
    parts: &[Arc<Part>],
) -> io::Result<Option<Service>> {
    let first = ClusterText::new(settings).and_then(|settings| settings.first_state()).ok();
    // A cluster that has had no request has only its first state.
    let loaded = first.and_then(|mut it| {
        (parts.is_empty() || restore_application(&mut it, parts).is_ok()).then_some(it)
    });
    channel.send_flag(loaded.is_some())?;
    Ok(loaded)
}

fn service(channel: &mut Channel, settings: &[u8], now: Micros) -> io::Result<()> {
    let parts = wire::parts(channel)?;
    let Some(mut service) = load_service(channel, settings, &parts)? else { return Ok(()) };
    // Earlier releases restore such a backup with the long clock, and all hosts must agree.
    let clock = if parts.is_empty() { now } else { service.restore_clock(now) };
    service.on_cluster_restored(clock);
    channel.send_number(clock.0)?;
    wire::send_optional(channel, service.capacity())?;
    let encrypted = service.encrypted_spaces();
    channel.send_number(encrypted.len() as u64)?;
    for (name, key) in encrypted {
        channel.send_bytes(name.as_bytes())?;
        channel.send_bytes(key.to_string().as_bytes())?;
    }
    Ok(())
}
