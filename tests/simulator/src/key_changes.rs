//! Adds, revokes and rotates clients (K1 to K5), and renews their connections (E4), in a whole
//! cluster. The plan goes in. Each host gets each list at its own time, and in any order.
//!
//! A client whose key is withdrawn runs on for a while, but nobody waits for it. Beside the usual
//! checkers, no correct guest may hear a client whose key it knows to be withdrawn. And if these are
//! the only faults, the sequencer must stay.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::canary::{Canary, broken};
use protocol::roster::Roster;
use protocol::roster::slots::{Notice, Standing, standings};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::PublicKey;
use shared_registers::ids::{ClientId, Micros, ServerId};
use testing::keys::{host_key, signing_key};

use crate::engine::{Event, Sim};
use crate::history::{Event as Happened, History, Statement};
use crate::plan::{ClientPlan, Plan, RingPlan, ms};

/// How keys change in a run.
#[derive(Clone, Copy, Debug)]
pub struct KeyPlan {
    /// How many of the plan's clients, the last ones, do not exist at the start.
    pub added: usize,
    /// Mean time between changes of the list, and the longest time until a host has one.
    pub change_every: Option<(Micros, Micros)>,
    /// Mean time between renewals of a connection.
    pub renew_every: Micros,
    /// There are no other faults.
    pub is_calm: bool,
}

impl KeyPlan {
    /// Adds changes of keys to a plan. The coordination service gets only the renewals.
    pub(crate) fn add_to(plan: &mut Plan, is_calm: bool, rng: &mut ChaCha8Rng) {
        let has_lists = plan.service.is_none();
        let added = if has_lists { rng.random_range(0..=2) } else { 0 };
        if is_calm {
            // With small windows or much jitter, even a calm cluster replaces its sequencer now and then.
            (plan.timing.window, plan.rings) = (4, RingPlan::LARGE);
            plan.payload.delay = (Micros(100), Micros(300));
            plan.timing.exchange = plan.timing.exchange.min(Micros(plan.timing.change.0 / 4));
        }
        let like = plan.clients[0];
        plan.clients.extend((0..added).map(|_| ClientPlan { listens: rng.random(), ..like }));
        let change_every = has_lists.then(|| (ms(rng, 100, 1_500), ms(rng, 1, 1_500)));
        plan.keys = Some(KeyPlan { added, change_every, renew_every: ms(rng, 10, 500), is_calm });
    }
}

/// Whether any sequencer has opened a later term.
pub(crate) fn has_opening(history: &History) -> bool {
    history.events().iter().any(|(_, event)| {
        matches!(event, Happened::Admitted { says: Statement::Propose { opens: true, .. }, .. })
    })
}

/// The lists, and who knows which.
pub(crate) struct Lists {
    /// By version.
    all: Vec<Roster>,
    initial: Vec<PublicKey>,
    /// By host and then by host: its own version, or that of the other's last notice.
    known: Vec<Vec<u32>>,
    /// By sender and receiver: the link's generation and the version of the last notice.
    announced: BTreeMap<(ServerId, ServerId), (u64, u32)>,
    /// By server: what its guest's process was last told, and the guest's epoch.
    told: Vec<(Arc<[Standing]>, u64)>,
    /// By server: the highest version that its guest has learned of.
    learned: Vec<u32>,
    /// By client: the version that gave its process its keys.
    in_use: Vec<u32>,
    pub(crate) violations: Vec<String>,
}

/// The id under which `testing` has a client's keys of this version.
fn key_id(client: ClientId, version: u32) -> ClientId {
    ClientId(client.0 + 1_000 * version)
}

impl Lists {
    pub(crate) fn new(plan: &Plan) -> Lists {
        let initial = (0..plan.initial_clients()).map(|id| signing_key(ClientId(id)).public());
        let initial = Vec::from_iter(initial);
        Lists {
            all: vec![Roster::new(initial[0])],
            initial,
            known: vec![vec![0; plan.n]; plan.n],
            announced: BTreeMap::new(),
            told: vec![(Arc::default(), 0); plan.n],
            learned: vec![0; plan.n],
            in_use: vec![0; plan.clients.len()],
            violations: Vec::new(),
        }
    }

    fn newest(&self) -> &Roster {
        self.all.last().expect("there is a first list")
    }

    /// The version that gave a client its keys in a list, unless it is unknown or revoked there.
    fn version_in(&self, list: &Roster, client: ClientId) -> Option<u32> {
        match list.members.get(&client.0) {
            Some(member) => member.key.map(|_| member.version),
            None => (client.index() < self.initial.len()).then_some(0),
        }
    }

    /// Gives a client's new process its current keys, and returns their id. `None` if it has none.
    pub(crate) fn hand_out(&mut self, client: ClientId) -> Option<ClientId> {
        self.in_use[client.index()] = self.version_in(self.newest(), client)?;
        Some(key_id(client, self.in_use[client.index()]))
    }

    /// Whether the client's process has keys that the newest list has withdrawn.
    pub(crate) fn is_withdrawn(&self, client: ClientId) -> bool {
        self.version_in(self.newest(), client) != Some(self.in_use[client.index()])
    }

    /// K3: whether a correct guest accepts a connection of the client's process.
    fn admits(&self, server: ServerId, client: ClientId) -> bool {
        let version = self.in_use[client.index()];
        match self.told[server.index()].0.get(client.index()) {
            Some(standing) => {
                standing.admitted_key().is_some() && standing.member.version == version
            }
            None => client.index() < self.initial.len() && version == 0,
        }
    }

    fn standings(&self, server: ServerId) -> Arc<[Standing]> {
        let lists = self.known[server.index()].iter().map(|version| &self.all[*version as usize]);
        let mut lists = BTreeMap::from_iter((0..).map(ServerId).zip(lists));
        let own = lists.remove(&server).expect("a host knows its own list");
        let others = lists.into_iter().map(|(id, list)| (id, Notice::of(list))).collect();
        standings(&self.initial, own, &others).into()
    }
}

impl Sim {
    /// The operator adds, revokes or rotates a client. Each host follows within `most`.
    pub(crate) fn change_clients(&mut self, most: Micros) {
        let (old, all) = (self.lists.newest().clone(), self.plan.clients.len() as u32);
        let (version, next) = (old.version + 1, old.clients(self.plan.initial_clients()));
        let client = ClientId(self.rng.random_range(0..all).min(next));
        if client == ClientId(0) || old.is_revoked(client.0) {
            return;
        }
        let (is_new, lies) = (client.0 == next, self.plan.clients[client.index()].lying);
        let revokes = !is_new && (lies || self.rng.random_bool(0.2));
        self.count(if is_new {
            "client added"
        } else if revokes {
            "client revoked"
        } else {
            "client rotated"
        });
        let key = (!revokes).then(|| signing_key(key_id(client, version)));
        let change = [(client.0, key.as_ref().map(|key| key.public()))].into();
        let successor = key.as_ref().filter(|_| client.0 == 0);
        let list = old.changed(&change, [0; 32], &signing_key(ClientId(0)), successor);
        self.lists.all.push(list);
        for host in ServerId::all(self.plan.n) {
            let delay = self.draw_duration((Micros(0), most));
            self.after(delay, Event::HostList(host, version));
        }
        self.abandon_client(client);
        let delay = self.draw_duration((Micros(0), most));
        self.after(delay, Event::ClientKeys(client));
    }

    /// K1: `difato client apply` on a host, which may be down.
    pub(crate) fn install_list(&mut self, host: ServerId, version: u32) {
        let Lists { all, known, initial, .. } = &mut self.lists;
        let (new, installed) = (&all[version as usize], &mut known[host.index()][host.index()]);
        if new.is_signed_by(&initial[0]) && new.follows(&all[*installed as usize]).is_ok() {
            *installed = version;
            self.load_list(host);
            self.tell_guest_of_lists(host);
        }
    }

    /// K2: a running host uses its list.
    pub(crate) fn load_list(&mut self, host: ServerId) {
        let lists = &self.lists;
        let list = &lists.all[lists.known[host.index()][host.index()] as usize];
        let key =
            |id| Some(host_key(key_id(ClientId(id), lists.version_in(list, ClientId(id))?), host));
        if let Some(process) = self.servers[host.index()].host.as_mut().filter(|_| list.version > 0)
        {
            process.set_client_keys(
                (0..list.clients(lists.initial.len() as u32)).map(key).collect(),
                Default::default(),
            );
        }
    }

    /// K2: the notice that a host owes a peer on the link of this generation, if it owes one.
    pub(crate) fn take_notice(
        &mut self,
        from: ServerId,
        to: ServerId,
        generation: u64,
    ) -> Option<Event> {
        let version = self.lists.known[from.index()][from.index()];
        let is_due = version > 0
            && self.lists.announced.insert((from, to), (generation, version))
                != Some((generation, version));
        (is_due && !broken(Canary::K2NoNotice)).then_some(Event::Notice {
            to,
            from,
            generation,
            version,
        })
    }

    pub(crate) fn hear_notice(&mut self, to: ServerId, from: ServerId, version: u32) {
        self.lists.known[to.index()][from.index()] = version;
        self.tell_guest_of_lists(to);
    }

    /// Makes the guest read the lists at its next step. A host that is down writes none.
    fn tell_guest_of_lists(&mut self, server: ServerId) {
        self.lists.told[server.index()].1 = 0;
    }

    /// The standings, if a guest has to read them now. Closes the connections that they refuse.
    pub(crate) fn refresh_standings(&mut self, server: ServerId) -> Option<Arc<[Standing]>> {
        let (i, entry) = (server.index(), &self.servers[server.index()]);
        let (epoch, has_host) = (entry.guest_epoch, entry.host.is_some());
        if self.lists.all.len() == 1 || self.lists.told[i].1 == epoch {
            return None;
        }
        if has_host {
            let highest = self.lists.known[i].iter().copied().max().unwrap_or(0);
            self.lists.learned[i] = self.lists.learned[i].max(highest);
            self.lists.told[i] = (self.lists.standings(server), epoch);
        }
        for client in self.crowd.ids() {
            if self.refuses_key(server, client) {
                self.break_connection(client, server);
            }
        }
        Some(self.lists.told[i].0.clone())
    }

    /// K3: whether a guest refuses the keys of a client's process.
    pub(crate) fn refuses_key(&self, server: ServerId, client: ClientId) -> bool {
        !self.is_byzantine(server) && !self.lists.admits(server, client)
    }

    /// Checks that a guest which hears a client has not learned that its keys are withdrawn.
    pub(crate) fn check_heard(&mut self, server: ServerId, client: ClientId) {
        let lists = &self.lists;
        let changed = lists.all[lists.learned[server.index()] as usize].members.get(&client.0);
        if !self.is_byzantine(server)
            && changed.is_some_and(|it| it.version > lists.in_use[client.index()])
        {
            let why = format!(
                "client lists: guest {server} heard a withdrawn key of client {client} (K3)"
            );
            self.lists.violations = vec![why];
        }
    }
}
