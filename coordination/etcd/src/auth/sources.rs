//! A queue that is fair to addresses (A13). Jobs go in with their caller's address, and come out in
//! turns.
//!
//! This is hierarchical round robin with dynamic thresholds. One IPv6 machine may use every address
//! of a network or a site, so sites take turns, within a site its networks, and within a network
//! its addresses. The tree has a branch only while a job waits there.

use std::collections::VecDeque;
use std::net::IpAddr;

use crate::limits::{ALL_WAITING_PASSWORDS, IPV6_NETWORK_BITS, IPV6_SITE_BITS};

/// A caller's site, network and address. An IPv4 address is a site of its own.
#[derive(Clone, Copy, Default)]
pub(super) struct Source([u128; 3]);

impl From<IpAddr> for Source {
    fn from(address: IpAddr) -> Source {
        match address.to_canonical() {
            IpAddr::V4(address) => Source([address.to_ipv6_mapped().to_bits(); 3]),
            IpAddr::V6(address) => {
                let prefix = |bits| address.to_bits() & (u128::MAX << (u128::BITS - bits));
                Source([IPV6_SITE_BITS, IPV6_NETWORK_BITS, u128::BITS].map(prefix))
            }
        }
    }
}

/// The whole queue, or the branch of a site, a network or an address.
pub(super) struct FairQueue<T> {
    /// The jobs here and in all branches. At most [`ALL_WAITING_PASSWORDS`].
    len: usize,
    /// In the order of their turns. None is empty.
    branches: VecDeque<(u128, FairQueue<T>)>,
    /// Only an address has any.
    jobs: VecDeque<T>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue { len: 0, branches: VecDeque::new(), jobs: VecDeque::new() }
    }
}

impl<T> FairQueue<T> {
    /// Each branch may fill half of the room that the others leave. So a flood always leaves room
    /// for its neighbours, and an address that is alone gets an eighth of the queue.
    pub(super) fn has_room_for(&self, source: Source) -> bool {
        let mut room = ALL_WAITING_PASSWORDS;
        let mut parent = self;
        for name in source.0 {
            let Some((_, own)) = parent.branches.iter().find(|(it, _)| *it == name) else { break };
            room = room.saturating_sub(parent.len - own.len).div_ceil(2);
            parent = own;
        }
        parent.len < room
    }

    /// The source must [have room](Self::has_room_for).
    pub(super) fn push(&mut self, source: Source, job: T) {
        let mut branch = self;
        for name in source.0 {
            branch.len += 1;
            let index = branch.branches.iter().position(|(it, _)| *it == name);
            let index = index.unwrap_or_else(|| {
                branch.branches.push_back((name, FairQueue::default()));
                branch.branches.len() - 1
            });
            branch = &mut branch.branches[index].1;
        }
        branch.len += 1;
        branch.jobs.push_back(job);
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        self.len = self.len.checked_sub(1)?;
        let Some((name, mut branch)) = self.branches.pop_front() else {
            return self.jobs.pop_front();
        };
        let job = branch.pop();
        if branch.len > 0 {
            self.branches.push_back((name, branch));
        }
        job
    }
}

#[cfg(test)]
mod tests;
