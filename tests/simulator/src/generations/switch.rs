//! What `difato server switch` does with a host's files (G5). The claims in the read file and the
//! guest's store go in. A stable snapshot comes out.

use std::sync::Arc;

use protocol::canary::{Canary, broken};
use protocol::snapshot::Snapshot;
use shared_registers::ids::{Seq, ServerId};
use shared_registers::record::Checkpoint;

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
