//! Follows what the host says about clients (K2, K3). The slots of the read file go in. Who may
//! connect, and standings for the core, come out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use protocol::roster::Roster;
use protocol::roster::slots::{self, Notice, Standing, Table};
use shared_registers::crypto::PublicKey;
use shared_registers::ids::{ClientId, ServerId};
use shared_registers::layout::{Geometry, read};
use shared_registers::words::Words;

use crate::connections::Connections;
use crate::setup::Setup;

/// What this guest knows of the clients.
pub(crate) struct Clients<'a> {
    setup: &'a Setup,
    geometry: Geometry,
    /// [`read::CLIENT_SLOTS`] at the last look.
    seen: u64,
    roster: Roster,
    /// That of the list.
    fingerprint: u64,
    others: BTreeMap<ServerId, Notice>,
    /// By client, the public key with which it may connect.
    admitted: Vec<Option<PublicKey>>,
}

impl<'a> Clients<'a> {
    /// The clients with which the cluster was created.
    pub(crate) fn new(setup: &'a Setup) -> Clients<'a> {
        let others = ServerId::all(setup.cluster.n()).filter(|server| *server != setup.me);
        let roster = Roster::new(setup.publics[0]);
        Clients {
            setup,
            geometry: setup.cluster.geometry(setup.me),
            seen: 0,
            fingerprint: roster.fingerprint(),
            roster,
            others: others.map(|server| (server, Notice::default())).collect(),
            admitted: setup.publics.iter().copied().map(Some).collect(),
        }
    }

    /// The version of the list in use.
    pub(crate) fn version(&self) -> u32 {
        self.roster.version
    }

    /// Tells that list from another with the same version.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// If the host has written a slot, updates the connections and returns the new standings. A
    /// slot that is being written is skipped: the host announces it when it is whole.
    pub(crate) fn refresh(
        &mut self,
        file: &impl Words,
        connections: &mut Connections,
    ) -> Option<Arc<[Standing]>> {
        let written = file.load(read::CLIENT_SLOTS, Ordering::Acquire);
        if std::mem::replace(&mut self.seen, written) == written {
            return None;
        }
        for (server, known) in &mut self.others {
            if let Some(notice) = slots::load(file, &self.geometry, server.index()) {
                *known = notice;
            }
        }
        if let Some(Table { roster, .. }) = slots::load(file, &self.geometry, self.geometry.n) {
            self.take(roster);
        }
        let all = slots::standings(&self.setup.publics, &self.roster, &self.others);
        let before = std::mem::take(&mut self.admitted);
        for index in 0..all.len().max(before.len()) {
            let (client, key) =
                (ClientId(index as u32), all.get(index).and_then(Standing::admitted_key));
            if before.get(index) != Some(&key) {
                connections.set_client(client, key.is_some());
            }
            self.admitted.push(key);
        }
        Some(all.into())
    }

    fn take(&mut self, roster: Roster) {
        let (new, old) = (&roster, &self.roster);
        if new.version > old.version && new.is_signed_by(&old.first_signer) {
            tracing::info!("using version {} of the client list", new.version);
            self.fingerprint = new.fingerprint();
            self.roster = roster;
        } else if new != old {
            tracing::error!(
                "version {} of the client list is outdated or not signed by client 0; run `difato \
                 client apply` with the newest list on this host",
                new.version
            );
        }
    }
}
