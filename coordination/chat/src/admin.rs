//! What client 0 does: people, keys, clusters and moves.
//!
//! Each command records its decision in the directory with one batch, and then derives keys, rights
//! and gates from the directory. So a command that was interrupted is completed by repeating it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use coordination_client::admin::{RightChange, SpaceChange, SpaceOptions, Who};
use coordination_client::batch::{Delete, Get, Operation, Outcome};
use coordination_client::calls::LeaseInfo;
use coordination_client::failure::Action;
use coordination_client::limits::MAX_OPERATIONS;
use coordination_client::{
    Batch, Coordination, Error, Put, Range, Refusal, SecretValue, Space, key, secret,
};
use futures_util::future::join_all;
use shared_registers::cluster::Paths;

use crate::directory::{Cluster, Gate, Person, Topic, put};
use crate::limits::{CLUSTERS, MOVED_BYTES, OBSTACLES, PEOPLE};
use crate::message::random;
use crate::service::{DIRECTORY, LOG, MOVED, Service, cluster_id};
use crate::{locked, log, text};

/// A gate has a lease, so that only client 0 can end it, and a log with `drop_oldest` keeps it.
const GATE_LEASE: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Sets up the chat. In an existing one, it invites the people, and stops the dropping of messages.
pub(crate) async fn init(service: &Service, people: &[(String, u32)]) -> Result<()> {
    check_people(service, people)?;
    let spaces = service.home.coordination().spaces().await?;
    let has = |name: &str| spaces.iter().any(|space| space.name == name);
    ensure!(
        has(DIRECTORY) || !has(LOG),
        "this cluster serves topics of another chat; give the folder of that chat's first cluster"
    );
    create(&service.home).await?;
    service.refresh(Range::ALL).await?;
    if service.look(|all| all.clusters.is_empty()) {
        let name = folder_name(&service.dir).unwrap_or_else(|_| "first".to_owned());
        register(service, 0, name, &service.dir).await?;
    }
    name_people(service, people).await?;
    on_each_cluster(service, async |cluster| {
        adopt_log_rules(&service.space(cluster, LOG)?).await?;
        update_cluster(service, cluster).await
    })
    .await
}

/// Lets people read the whole log, and write.
pub(crate) async fn invite(service: &Service, people: &[(String, u32)]) -> Result<()> {
    name_people(service, people).await?;
    update_clusters(service).await
}

/// Names people, and gives them every version of the chat's key.
async fn name_people(service: &Service, people: &[(String, u32)]) -> Result<()> {
    service.load().await?;
    check_people(service, people)?;
    for (number, cluster) in service.look(|all| all.clusters.clone()) {
        // Missing files are reported at the end, and do not hold up the invitation.
        if let Ok(log) = service.space(number, LOG) {
            check_clients(&log, &cluster.name, people.iter().map(|(_, client)| *client))?;
        }
    }
    if service.look(|all| all.keys.is_empty()) {
        decide(service, new_key(service, BTreeSet::from([0]))?).await?;
    }
    let keys = service.look(|all| all.keys.clone());
    for (name, client) in people {
        let person = Person { name: name.clone(), removed: false };
        let mut puts = vec![put(key!["name", *client], &person)?];
        for (version, key) in &keys {
            puts.push(seal(service, *version, key, *client)?);
        }
        write(&service.home, puts).await?;
    }
    service.load().await
}

fn check_people(service: &Service, people: &[(String, u32)]) -> Result<()> {
    let mut all = service.look(|all| all.people.clone());
    let revoked = client::directory::load(&Paths::new(&service.dir))?.revoked;
    for (name, client) in people {
        ensure!(!revoked.contains(client), "client {client} is revoked; give {name} another");
        check_clients(&service.home, &service.dir.to_string_lossy(), [*client])?;
        for (id, Person { name: other, .. }) in &all {
            if id == client {
                ensure!(other == name, "client {id} is called {other}; give {name} another client");
            } else if text::look_alike(name, other) {
                bail!("the name {name} looks like {other}, who is client {id}; choose another");
            }
        }
        all.insert(*client, Person { name: name.clone(), removed: false });
        ensure!(all.len() <= PEOPLE, "a chat has at most {PEOPLE} people, with the removed ones");
    }
    Ok(())
}

/// Refuses ids that a cluster lacks. A client that is added there later would get their rights.
fn check_clients(space: &Space, name: &str, clients: impl IntoIterator<Item = u32>) -> Result<()> {
    for client in clients {
        let is_known = space.put(key!["key"], secret("")).readers(&[client]).operation().is_ok();
        ensure!(is_known, "the cluster {name} has no client {client}; see `difato client add`");
    }
    Ok(())
}

/// Removes a person, and gives the others a new key. The name stays, for the log.
pub(crate) async fn remove(service: &Service, name: &str) -> Result<()> {
    service.load().await?;
    let client = service.look(|all| all.client(name))?;
    ensure!(client != 0, "client 0 makes the chat's keys, so it cannot be removed");
    if let Some(name) = service.look(|all| all.name(client)) {
        let mut others = service.look(|all| all.members());
        others.remove(&client);
        let mut puts = new_key(service, others)?;
        puts.push(put(key!["name", client], &Person { name, removed: true })?);
        decide(service, puts).await?;
    }
    update_clusters(service).await
}

fn new_key(service: &Service, clients: BTreeSet<u32>) -> Result<Vec<Put>> {
    let version = service.look(|all| all.keys.keys().next_back().map_or(1, |last| last + 1));
    let key = secret(random::<32>());
    clients.into_iter().map(|client| seal(service, version, &key, client)).collect()
}

fn seal(service: &Service, version: u32, key: &SecretValue, client: u32) -> Result<Put> {
    Ok(service
        .home
        .put(key!["key", version, client], key.clone())
        .readers(&[client])
        .operation()?)
}

/// Adds a cluster, or notes the new folder of a known one.
pub(crate) async fn add_cluster(service: &Service, dir: &Path, name: Option<&str>) -> Result<()> {
    service.load().await?;
    let (id, clusters) = (cluster_id(dir)?, service.look(|all| all.clusters.clone()));
    if let Some((&number, known)) = clusters.iter().find(|(_, cluster)| cluster.id == id) {
        ensure!(number != 0, "{} is the chat's first cluster; give another", dir.display());
        let cluster = Cluster { dir: dir.canonicalize()?, ..known.clone() };
        decide(service, vec![put(key!["cluster", number], &cluster)?]).await?;
        return update_cluster(service, number).await;
    }
    let name = name.map_or_else(|| folder_name(dir), text::label);
    let name = name.context("the cluster needs a --name")?;
    let is_free = clusters.values().all(|cluster| cluster.name != name);
    ensure!(is_free, "another cluster is called {name}; choose a name with --name");
    ensure!(clusters.len() < CLUSTERS, "a chat has at most {CLUSTERS} clusters");
    let (number, connection) = (clusters.len() as u32, Coordination::connect(dir, Some(0))?);
    for space in connection.spaces().await? {
        let used = space.name == DIRECTORY || (space.name == LOG && space.entries > 0);
        ensure!(!used, "the cluster in {} belongs to another chat; give a new one", dir.display());
    }
    check_clients(&connection.space_unchecked(LOG), &name, service.look(|all| all.members()))?;
    locked(&service.connections).insert(number, connection);
    register(service, number, name, dir).await?;
    update_cluster(service, number).await
}

fn folder_name(dir: &Path) -> Result<String> {
    text::label(&dir.canonicalize()?.file_name().unwrap_or_default().to_string_lossy())
}

async fn register(service: &Service, number: u32, name: String, dir: &Path) -> Result<()> {
    create(&service.space(number, LOG)?).await?;
    let (id, since) = (cluster_id(dir)?, service.home.info().await?.revision);
    let cluster = Cluster { name, id, dir: dir.canonicalize()?, since, gate: Gate::default() };
    decide(service, vec![put(key!["cluster", number], &cluster)?]).await
}

/// Closes a topic, copies its log, and opens it on another cluster. Returns how much it copied.
pub(crate) async fn move_topic(service: &Service, topic: &str, cluster: &str) -> Result<usize> {
    service.load().await?;
    let (from, to) = (service.topic(topic)?, find_cluster(service, cluster)?);
    if from.cluster == to {
        if from.closed {
            reopen(service, topic, from).await?;
        }
        return Ok(0);
    }
    // Both clusters must answer before the topic is closed.
    service.space(from.cluster, LOG)?.info().await?;
    let target = service.space(to, MOVED)?;
    create(&target).await?;
    grant(service, to).await?;
    let moving = async {
        let closed = Topic { closed: true, ..from };
        write(&service.home, vec![put(key!["topic", topic], &closed)?]).await?;
        replace_gate(service, from.cluster).await?;
        let copied = copy(service, topic, from, &target).await?;
        reopen(service, topic, Topic { cluster: to, part: from.part + 1, ..from }).await?;
        anyhow::Ok(copied)
    };
    moving.await.context("the topic stays closed until you repeat the move, or move it back")
}

async fn reopen(service: &Service, topic: &str, at: Topic) -> Result<()> {
    write(&service.home, vec![put(key!["topic", topic], &Topic { closed: false, ..at })?]).await
}

fn find_cluster(service: &Service, wanted: &str) -> Result<u32> {
    let (name, id) = (text::label(wanted).ok(), cluster_id(Path::new(wanted)).ok());
    let clusters = service.look(|all| all.clusters.clone());
    let named = clusters.iter().find(|(_, it)| Some(&it.name) == name.as_ref());
    let found = named.or_else(|| clusters.iter().find(|(_, it)| Some(&it.id) == id.as_ref()));
    found.map(|(number, _)| *number).with_context(|| {
        format!("the chat has no cluster {wanted:?}; `difato chat cluster list` shows its clusters")
    })
}

async fn copy(service: &Service, topic: &str, from: Topic, target: &Space) -> Result<usize> {
    let mut copied = 0;
    for (name, range) in log::sources(topic, from.part) {
        let source = service.space(from.cluster, name)?;
        let mut get = Get { limit: Some(8 * MAX_OPERATIONS as u64), ..Get::new(range) };
        loop {
            let page = service.page(&source, &get).await?;
            let puts = Vec::from_iter(page.entries.into_iter().filter_map(|entry| {
                let (place, sender) = log::origin(&entry)?;
                Some(Put::new(log::copy_key(topic, place, sender), entry.value))
            }));
            copied += puts.len();
            write(target, puts).await?;
            get.resume = page.next;
            if get.resume.is_none() {
                break;
            }
        }
    }
    Ok(copied)
}

/// Creates a space for client 0 alone, unless it exists. It is plain, because the chat encrypts its
/// messages itself, and a member would otherwise need a key file for each space.
async fn create(space: &Space) -> Result<()> {
    let operator_only = SpaceOptions::open_to(Who::only([0]));
    let options = match space.name() {
        LOG => operator_only,
        MOVED => {
            SpaceOptions { bytes: MOVED_BYTES, per_client: Some(MOVED_BYTES), ..operator_only }
        }
        _ => SpaceOptions { owner_only: true, ..operator_only },
    };
    match space.coordination().create_plain_space(space.name(), options.clone()).await {
        Err(Error::Refused(Refusal::Exists(_))) => {}
        created => return Ok(created.map(drop)?),
    }
    let found = space.info().await?.options;
    // In a log from release 0.7.0, nobody may take.
    let is_older_log = space.name() == LOG && found.take == Who::NOBODY;
    ensure!(
        (found.take == options.take || is_older_log) && found.administer == Who::only([0]),
        "the space {} exists with other rights than a chat needs; use another cluster",
        space.name()
    );
    if space.name() == LOG { adopt_log_rules(space).await } else { Ok(()) }
}

/// Makes a full log refuse new messages, and lets client 0 delete old ones. A log from release
/// 0.7.0 drops its oldest messages instead, so that one person's pastes can erase another's words.
async fn adopt_log_rules(log: &Space) -> Result<()> {
    let mut change = SpaceChange::default();
    change.drop_oldest = Some(false);
    change.take = RightChange::Set(Who::only([0]));
    log.change(change).await?;
    Ok(())
}

async fn update_clusters(service: &Service) -> Result<()> {
    on_each_cluster(service, async |cluster| update_cluster(service, cluster).await).await
}

/// A cluster that is down does not hold up the others.
pub(crate) async fn on_each_cluster(
    service: &Service,
    work: impl AsyncFn(u32) -> Result<()>,
) -> Result<()> {
    let clusters = service.look(|all| all.clusters.clone());
    let results = join_all(clusters.keys().map(|number| work(*number))).await;
    results.into_iter().zip(clusters.values()).try_for_each(|(result, Cluster { name, .. })| {
        result.with_context(|| format!("the cluster {name} lacks the change; repeat the command"))
    })
}

async fn update_cluster(service: &Service, cluster: u32) -> Result<()> {
    grant(service, cluster).await?;
    replace_gate(service, cluster).await
}

/// Gives the members their rights. The directory is last, because it lets a client start.
async fn grant(service: &Service, cluster: u32) -> Result<()> {
    let members = Who::Only(service.look(|all| all.members()));
    for name in [MOVED, LOG, DIRECTORY] {
        let mut change = SpaceChange::default();
        change.read = RightChange::Set(members.clone());
        change.add = RightChange::Set(if name == MOVED { Who::only([0]) } else { members.clone() });
        match service.space(cluster, name)?.change(change).await {
            Err(Error::Refused(Refusal::NoSpace(_))) => {}
            changed => drop(changed?),
        }
    }
    Ok(())
}

/// Afterwards, the cluster takes messages only from senders that know all earlier decisions.
async fn replace_gate(service: &Service, cluster: u32) -> Result<()> {
    let log = service.space(cluster, LOG)?;
    let lease = log.grant_lease(None, GATE_LEASE).await?;
    let gate = write_gate(&log, &lease).await?;
    let entry = Cluster { gate, ..service.look(|all| all.clusters[&cluster].clone()) };
    write(&service.home, vec![put(key!["cluster", cluster], &entry)?]).await?;
    for old in log.leases().await? {
        if old.owner == 0 && old.ttl_ms == lease.ttl_ms && old.created < lease.created {
            log.end_lease(old.number).await?;
        }
    }
    Ok(())
}

async fn write_gate(log: &Space, lease: &LeaseInfo) -> Result<Gate> {
    let put = Put { numbered: true, ..Put::new(key!["gate"], "").leased(lease.number) };
    let written = match log.batch(Batch::default().then(put.clone())).await {
        // A full log must not keep client 0 from removing a person. It takes a batch that adds
        // nothing, so the new gate takes the room of the old one.
        Err(Error::Refused(Refusal::Full(..))) => {
            let old_gates = Delete::new(Range::Under(key!["gate"]));
            let swapped = log.batch(Batch::default().then(old_gates).then(put)).await;
            swapped.context("the log may be full; `difato chat trim` makes room")?
        }
        written => written?,
    };
    match written.outcome.outcomes.last() {
        Some(&Outcome::Put { number: Some(number), .. }) => {
            Ok(Gate { number, created: written.revision })
        }
        _ => bail!(Error::WrongApplication),
    }
}

async fn decide(service: &Service, puts: Vec<Put>) -> Result<()> {
    write(&service.home, puts).await?;
    service.load().await
}

/// Writes all entries or none.
async fn write(space: &Space, puts: Vec<Put>) -> Result<()> {
    let mut batch = Batch::default();
    for some in puts.chunks(MAX_OPERATIONS) {
        let then = some.iter().cloned().map(Operation::Put).collect();
        batch = batch.then(Batch { then, ..Batch::default() });
    }
    // A member can add a secret, or an entry with readers, under a key that client 0 will need. The
    // service lets a plain value replace such an entry only after its deletion.
    for _ in 0..OBSTACLES {
        match space.batch(batch.clone()).await {
            Err(Error::Refused(Refusal::Denied {
                action: Action::OverwriteSecret(key) | Action::OverwriteReaders(key),
                ..
            })) => drop(space.batch(Batch::default().then(Delete::new(key))).await?),
            written => return Ok(written.map(drop)?),
        }
    }
    bail!(
        "a member keeps blocking entries in {}; remove that person, and repeat the command",
        space.name()
    )
}
