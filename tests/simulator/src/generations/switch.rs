//! What `difato server switch` does with a host's files (G5). The claims in the read file and the
//! guest's store go in. A stable snapshot and the next generation's read file come out.

use std::sync::Arc;

use protocol::canary::{Canary, broken};
use protocol::snapshot::Snapshot;
use shared_registers::host_side::HostRegisters;
use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::layout::{Geometry, SET, read};
use shared_registers::record::{Accept, Body, Checkpoint, Record, Stamp};
use testing::bodies::encoded;
use testing::memory::Memory;

use super::cluster::Generation;

/// The snapshot of the host's newest stable checkpoint, if its guest has stored bytes that match.
pub(super) fn stable_snapshot(old: &mut Generation, i: usize) -> Option<Arc<Snapshot>> {
    let stable = stable_checkpoint(old, i)?;
    let stored = old.guests.stored(i).iter().find(|it| it.checkpoint().digest == stable.digest);
    let found = old.servers[i].forged.as_ref().or(stored)?;
    if broken(Canary::G5Unverified) {
        return Some(found.clone());
    }
    Snapshot::assemble(stable, found.manifest().clone(), found.parts().to_vec()).ok().map(Arc::new)
}

fn stable_checkpoint(old: &Generation, i: usize) -> Option<Checkpoint> {
    let hosts = &old.guests.hosts;
    let (host, mut bytes) = (hosts.registers(i), Vec::new());
    let mut claims_of = |writer| {
        let records = hosts.servers[i].guest.stable(writer).0 + 1..=host.exposed(writer).0;
        let claims = records.filter_map(|seq| host.claim(writer, Seq(seq), &mut bytes));
        Vec::from_iter(claims.map(|(_, claim)| claim))
    };
    let claims = Vec::from_iter(ServerId::all(old.n()).map(&mut claims_of));
    let needed = old.n() / 2 + usize::from(!broken(Canary::G5OnFClaims));
    let is_stable = |it: &&Checkpoint| claims.iter().filter(|of| of.contains(it)).count() >= needed;
    claims.iter().flatten().filter(is_stable).max_by_key(|claim| claim.height()).cloned()
}

/// Writes the records in which all servers have claimed their first snapshot, as
/// `backup/read_file.rs` does.
pub(super) fn write_read_file(
    geometry: Geometry,
    (read, write): (Memory, Memory),
    first: &Checkpoint,
    time: Micros,
) {
    let mut host = HostRegisters::create(geometry, read, write).expect("files of the right size");
    host.set_header(read::RECOVERING, SET);
    host.jump(&first.cut, &vec![None; geometry.n]);
    host.set_header(read::RECOVERING, 0);
    let claim = Accept { term: first.term, vote: None, checkpoint: Some(first.clone()) };
    let body = encoded(&Body::Accept(claim));
    for writer in ServerId::all(geometry.n) {
        let (seq, seen) = (host.copied(writer).next(), first.cut.clone().into());
        let stamp = Stamp { writer, seq, time, elapsed: 0, incarnation: 0, seen };
        let mut bytes = Vec::new();
        Record::encode(&stamp, &body, &mut bytes);
        host.append(&Record { stamp, body: &body }, &bytes).expect("the ring is empty");
    }
    host.expose();
    host.set_header(read::CLEAN, SET);
}
