//! Follows what the host says about clients (K2, K3). The slots of the read file go in. Who may
//! connect, and standings for the core, come out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use protocol::roster::Roster;
use protocol::roster::slots::{self, Notice, Standing, Table};
use shared_registers::crypto::{PublicKey, Secret};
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
    table: Table,
    /// That of the table's list.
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
            table: Table { roster, replies: BTreeMap::new() },
            others: others.map(|server| (server, Notice::default())).collect(),
            admitted: setup.publics.iter().copied().map(Some).collect(),
        }
    }

    /// The version of the list in use.
    pub(crate) fn version(&self) -> u32 {
        self.table.roster.version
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
        if let Some(table) = slots::load(file, &self.geometry, self.geometry.n) {
            self.take(table);
        }
        let all = slots::standings(&self.setup.publics, &self.table.roster, &self.others);
        let before = std::mem::take(&mut self.admitted);
        for index in 0..all.len().max(before.len()) {
            let (client, key) =
                (ClientId(index as u32), all.get(index).and_then(Standing::admitted_key));
            if before.get(index) != Some(&key) {
                connections.set_client(client, key.is_some(), self.reply_key(client).as_ref());
            }
            self.admitted.push(key);
        }
        Some(all.into())
    }

    fn take(&mut self, table: Table) {
        let (new, old) = (&table.roster, &self.table.roster);
        if new.version > old.version && new.is_signed_by(&old.first_signer) {
            tracing::info!("using version {} of the client list", new.version);
            self.fingerprint = new.fingerprint();
            self.table = table;
        } else if new != old {
            tracing::error!(
                "version {} of the client list is outdated or not signed by client 0; run `difato \
                 client apply` with the newest list on this host",
                new.version
            );
        }
    }

    /// The client's fixed key, if this guest has one.
    fn reply_key(&self, client: ClientId) -> Option<Secret> {
        let initial = self.setup.fixed_keys.borrow();
        let initial = initial.as_ref()?.replies.get(client.index());
        match self.table.roster.members.contains_key(&client.0) {
            true => self.table.replies.get(&client.0).cloned(),
            false => initial.cloned(),
        }
    }

    /// E6: wipes the fixed keys of the client list.
    pub(crate) fn drop_fixed_keys(&mut self) {
        self.table.replies.clear();
    }
}
