//! One running machine: the real coordinator, and a replica that follows the manual.
//!
//! The replica ignores a closed connection, so only the watchdog stops it.

use std::time::Duration;

use coordination::LeaseId;

use crate::{Change, Coordinator, FromReplica, Input, Options, Output, ReplicaId, Role, ToReplica};

pub(super) const TTL: Duration = Duration::from_secs(10);

/// A set of disks, one bit each. The disks have the ids `a` to `f`.
pub(super) type Disks = u8;

pub(super) fn disk(id: &ReplicaId) -> Disks {
    1 << (id.as_str().as_bytes()[0] - b'a')
}

pub(super) fn id(disk: Disks) -> ReplicaId {
    char::from(b'a' + disk.trailing_zeros() as u8).to_string().parse().unwrap()
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) coordinator: Coordinator,
    pub(super) disk: Disks,
    pub(super) lease: LeaseId,
    /// The machine's clock, counted from the last successful renewal.
    pub(super) now: Duration,
    /// The machine was paused with its clock for longer than the lease.
    pub(super) overslept: bool,
    pub(super) closed: bool,
    pub(super) request: Option<Change>,
    pub(super) fencing: Option<Disks>,
    pub(super) unread: Vec<ToReplica>,
    /// What the replica considers itself.
    pub(super) role: Role,
    /// Whom a write must reach.
    pub(super) copiers: Disks,
    /// The open `BOOTED` lines. One that `FAILED` has followed is 0.
    pub(super) copying: Vec<Disks>,
}

impl Node {
    pub(super) fn boot(disk: Disks, options: Options) -> Node {
        let mut node = Node {
            coordinator: Coordinator::new(options, Duration::ZERO),
            disk,
            lease: options.lease,
            now: Duration::ZERO,
            overslept: false,
            closed: false,
            request: None,
            fencing: None,
            unread: Vec::new(),
            role: Role::Stopped,
            copiers: 0,
            copying: Vec::new(),
        };
        node.step(Input::Message(FromReplica::Booted(id(disk))));
        node
    }

    pub(super) fn step(&mut self, input: Input) {
        for output in self.coordinator.step(self.now, input) {
            match output {
                Output::Tell(line) => self.unread.push(line),
                Output::Ask(change) => assert!(self.request.replace(change).is_none()),
                Output::Fence(old) => self.fencing = Some(disk(&old)),
                Output::Close(_) => self.closed = true,
                Output::KillAt(_) | Output::Waiting(_) => {}
            }
        }
    }

    pub(super) fn read_line(&mut self) {
        match self.unread.remove(0) {
            ToReplica::MakeCopier => self.role = Role::Copier,
            ToReplica::MakeWriter(copiers) => {
                (self.role, self.copiers) = (Role::Writer, copiers.iter().map(disk).sum());
            }
            ToReplica::Booted(id) => self.copying.push(disk(&id)),
            ToReplica::Failed(id) => {
                self.copiers &= !disk(&id);
                self.copying.iter_mut().for_each(|target| *target &= !disk(&id));
            }
        }
    }

    pub(super) fn finish_copy(&mut self) {
        self.copiers |= self.copying.remove(0);
        self.step(Input::Message(FromReplica::Ack(None)));
    }
}
