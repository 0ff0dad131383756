//! The promises, judged by what the replicas believe and what their disks hold.

use super::node::{Disks, id};
use super::world::{State, World};
use crate::Role;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Promise {
    S1,
    S2,
    L1,
    L2,
    L3,
    /// Whoever considers itself the writer has every acknowledged row.
    NoRowLost,
    /// With a writer, every running replica becomes a copier.
    Admission,
}

/// The promises that a state breaks. It is `settled` if nothing more has to happen in it.
pub(super) fn broken(world: &World, state: &State, settled: bool) -> Vec<Promise> {
    let nodes = world.running(state);
    let (mut writers, mut copiers, mut stopped): (Disks, Disks, Disks) = (0, 0, 0);
    for node in nodes.clone() {
        match node.role {
            Role::Writer => writers |= node.disk,
            Role::Copier if node.overslept => {}
            Role::Copier => copiers |= node.disk,
            Role::Stopped => stopped |= node.disk,
        }
    }
    let writer = nodes.clone().find(|node| node.role == Role::Writer && !node.overslept);
    let mut broken = Vec::new();
    let mut check = |promise, holds: bool| broken.extend((!holds).then_some(promise));
    check(Promise::S1, writers.count_ones() <= 1);
    check(Promise::S2, writer.is_none_or(|writer| copiers & !writer.copiers == 0));
    check(Promise::NoRowLost, writers & state.incomplete == 0);
    if settled {
        let (entries, shared) = (world.views.get(state.entries), world.scope.shared_storage);
        let eligible = nodes.clone().any(|node| shared || entries.is_current(&id(node.disk)));
        check(Promise::L1, writer.is_some() || (copiers == 0 && !eligible));
        let considered = entries.in_role(Role::Writer).map(|run| run.lease);
        check(Promise::L2, considered.eq(writer.map(|writer| writer.lease)));
        let waits =
            writer.is_some_and(|one| one.copiers & !copiers != 0 || !one.copying.is_empty());
        check(Promise::L3, !waits);
        check(Promise::Admission, writer.is_none() || stopped == 0);
    }
    broken
}
