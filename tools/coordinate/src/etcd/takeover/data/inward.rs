//! Copies etcd into a space. The import begins from a snapshot while etcd takes writes, and stays
//! open. A watch feeds it, so only the last changes cross the operator's link in the pause.
//!
//! The leases come from a stopped member. The files of all members are then compared with each
//! other, and with what one machine reads back. So the space has all that any of them has answered.

use std::fs::File;
use std::io::{BufReader, Seek};
use std::panic::resume_unwind;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, anyhow, bail};
use cluster_folder::shell::{quote, quote_path};
use cluster_tools::error::bad_input;
use coordination_client::limits::{LARGE_ENTRY_BYTES, MAX_POLICY_BYTES, MAX_SPACE_BYTES};
use coordination_client::{Range, Space};
use coordination_etcd::moving::{change_of, leases_of, next_change, users_of};
use etcd_snapshot::{Digest, Fingerprint, KeyHashes, Lease, Snapshot};
use indicatif::HumanBytes;
use serde::de::DeserializeOwned;

use super::calls::{Machine, call, call_each, freeze};
use super::last_state::{LastState, Late};
use super::space::LeaseKeeper;
use super::steps::{Call, Step};
use super::survey::Survey;
use super::{Rehearsal, interruptible, no_room, setting};
use crate::etcd::import::{self, OpenImport};
use crate::etcd::limits::{CATCH_UP_ROUNDS, CAUGHT_UP, READ_BACK_BYTES_PER_S};
use crate::etcd::takeover::link::{Streams, on_each};
use crate::etcd::takeover::space::Destination;
use crate::etcd::takeover::types::{Found, unrecognised};
use crate::etcd::wanted_space::WantedSpace;

/// An import that lacks only etcd's latest changes, and its leases.
pub(crate) struct Copying {
    import: OpenImport,
    /// The users that the import has, with the first member's hashes of their passwords.
    passwords: Digest,
    /// The first member had applied etcd's log up to here before the last changes were read.
    index: u64,
}

/// A space that matches etcd. Its leases are renewed until this is dropped.
pub(crate) struct Copied {
    leases: usize,
    _keeper: LeaseKeeper,
}

/// Has the first member examine a snapshot of its own. Only the result crosses the network.
pub(crate) fn rehearse(members: &[impl Machine], to: &Destination) -> Result<Rehearsal> {
    let source = first(members)?;
    let dir = quote_path(&to.dir);
    let leases = spool()?;
    let survey: Survey = call(source, Call::Survey, Some(&leases))?;
    let mut notes = notes(source.found(), &survey);
    // The take-over creates a missing space encrypted.
    if !to.space.is_encrypted()? && to.info_if_any()?.is_some() {
        let name = quote(to.space.name());
        let encrypt = format!("first run `difato space encrypt {name} --client 0 --dir {dir}`");
        if survey.users + survey.roles > 0 {
            let why = "etcd has users or roles, which need an encrypted space";
            return Err(bad_input(format!("{why}; {encrypt}")));
        }
        notes.push(format!(
            "The space is plain, so the servers can read etcd's values. To hide them, {encrypt}."
        ));
    }
    let reading_back = Duration::from_secs_f64(survey.live_bytes as f64 / READ_BACK_BYTES_PER_S);
    Ok(Rehearsal {
        keys: survey.keys,
        bytes: survey.bytes,
        users: survey.users,
        lease_ttls: leases_in(&leases)?.iter().map(|lease| lease.ttl_s).collect(),
        has_patroni: survey.has_patroni,
        pause: survey.hashing + reading_back,
        notes,
        wanted: WantedSpace::of(|name| setting(source.found(), name)),
    })
}

fn first<M>(members: &[M]) -> Result<&M> {
    members.first().context("no machine is named")
}

pub(super) fn spool() -> Result<File> {
    tempfile::tempfile().map_err(no_room)
}

fn read_json<T: DeserializeOwned>(mut file: &File) -> Result<T> {
    file.rewind()?;
    Ok(serde_json::from_reader(BufReader::new(file))?)
}

fn leases_in(file: &File) -> Result<Vec<Lease>> {
    let pairs: Vec<(i64, u64)> = read_json(file)?;
    Ok(pairs.into_iter().map(|(id, ttl_s)| Lease { id, ttl_s }).collect())
}

/// Names the settings of etcd that exceed what any space allows, and an untested release.
fn notes(found: &Found, survey: &Survey) -> Vec<String> {
    let note = |(flag, most): (&str, u64)| {
        let given = setting(found, flag)?.parse().ok().filter(|given| *given > most)?;
        let [given, most] = [given, most].map(HumanBytes);
        Some(format!("etcd's --{flag} is {given}, and DifATo allows only {most}."))
    };
    let limits =
        [("max-request-bytes", LARGE_ENTRY_BYTES), ("quota-backend-bytes", MAX_SPACE_BYTES)];
    let release = survey.untested_release.as_ref().map(|version| {
        format!("This is etcd {version}, and the whole move is tested only with 3.4 and 3.5.")
    });
    limits.into_iter().filter_map(note).chain(release).collect()
}

pub(super) fn unreadable(why: etcd_snapshot::Error) -> Error {
    unrecognised(format!("{} {why}", import::UNNAMED))
}

/// Copies etcd while it takes writes. The space must be closed and empty.
pub(crate) fn copy(members: &[impl Machine], to: &Destination) -> Result<Copying> {
    let source = first(members)?;
    call_each(members, Call::NoteUsers)?;
    let file = spool()?;
    let index = call(source, Call::Snapshot { is_last: false }, Some(&file))?;
    let auth = Snapshot::open(file.try_clone()?).and_then(|it| it.auth(MAX_POLICY_BYTES));
    let passwords = Digest::of_passwords(auth.map_err(unreadable)?);
    let mut copying = Copying { import: open_import(file, to)?, passwords, index };
    for _ in 0..CATCH_UP_ROUNDS {
        let began = Instant::now();
        copying.catch_up(source, to, false)?;
        if began.elapsed() < CAUGHT_UP {
            break;
        }
    }
    Ok(copying)
}

pub(super) fn open_import(snapshot: File, to: &Destination) -> Result<OpenImport> {
    let begin = async |space: &Space, oldest| to.import(space, oldest).await;
    to.runtime.block_on(import::open(snapshot, &to.space, &to.dir, begin, to.interrupted()))
}

impl Copying {
    fn catch_up(&mut self, source: &impl Machine, to: &Destination, is_last: bool) -> Result<()> {
        let mut file = spool()?;
        let changes = Call::Changes { after: self.import.revision(), is_last };
        self.index = call(source, changes, Some(&file))?;
        file.rewind()?;
        let mut changes = BufReader::new(file);
        interruptible(to, self.import.add_all(|| Ok(next_change(&mut changes)?)))
    }
}

/// Ends etcd's writes, and copies the last of them.
pub(crate) fn freeze_and_copy(
    members: &[impl Machine],
    to: &Destination,
    copying: &mut Copying,
) -> Result<()> {
    let source = first(members)?;
    thread::scope(|scope| {
        // The first member raises the alarm before it sends the changes.
        let others = scope.spawn(|| freeze(&members[1..]));
        let copied = copying.catch_up(source, to, true);
        others.join().unwrap_or_else(|panic| resume_unwind(panic)).and(copied)
    })
}

fn changed_users() -> Error {
    anyhow!("a program has asked etcd to change users or roles during the take-over")
}

/// The state of the space, for the comparison with a member's.
pub(crate) async fn read_back(space: &Space) -> Result<Fingerprint> {
    let revision = space.info().await?.revision;
    let mut keys = KeyHashes::default();
    let mut pages = space.list(Range::ALL).at(revision);
    while let Some(page) = pages.next_page().await? {
        for change in page.entries.into_iter().filter_map(change_of) {
            keys.add(&change).map_err(unreadable)?;
        }
    }
    let leases = Digest::of_leases(read_leases(space).await?);
    let auth = users_of(space).await?;
    let users = Digest::of_users(auth.clone());
    let passwords = Digest::of_passwords(auth);
    Ok(Fingerprint { revision, keys: keys.digest(), leases, users, passwords })
}

pub(super) async fn read_leases(space: &Space) -> Result<Vec<Lease>> {
    let leases = leases_of(space).await?.into_iter();
    Ok(leases.map(|it| Lease { id: it.number, ttl_s: it.ttl_ms.div_ceil(1000) }).collect())
}

/// Completes the import. Fails unless all members have stopped in one state, and the space has it.
pub(crate) fn confirm(
    members: &[impl Machine],
    to: &Destination,
    copying: Copying,
) -> Result<Copied> {
    let source = first(members)?;
    let leases = spool()?;
    let states = on_each(members, |member| {
        let output = Some(&leases).filter(|_| member.name() == source.name());
        last_state(member, copying.index, output)
    })?;
    let etcd = states[0];
    if etcd.passwords != copying.passwords {
        return Err(changed_users());
    }
    for (member, state) in members.iter().zip(states) {
        // Members may have hashed one password with different salts.
        if let Some(what) = etcd.difference(&Fingerprint { passwords: etcd.passwords, ..state }) {
            return Err(unrecognised(format!(
                "etcd's members disagree: the {what} on {} differ from those on the first machine",
                member.name()
            )));
        }
    }
    complete(source, to, copying.import, &leases_in(&leases)?, etcd)
}

/// Finishes the import with the leases. Fails unless `source` then reads the state `etcd` back.
pub(super) fn complete(
    source: &impl Machine,
    to: &Destination,
    import: OpenImport,
    leases: &[Lease],
    etcd: Fingerprint,
) -> Result<Copied> {
    let space = &to.space;
    to.runtime.block_on(import.finish(leases))?;
    let copied = Copied::new(leases.len(), LeaseKeeper::start(to, space.clone()));
    let held = source.read_space(to)?;
    let granted = |it: &Lease| Lease { ttl_s: import::lease_ms(it, space).div_ceil(1000), ..*it };
    let expected = Fingerprint {
        // In a restored cluster, every space begins at a high revision.
        revision: etcd.revision.max(held.revision),
        leases: Digest::of_leases(leases.iter().map(granted).collect()),
        ..etcd
    };
    if let Some(what) = expected.difference(&held) {
        bail!("after the import, the {what} of space {} differ from those of etcd", space.name());
    }
    Ok(copied)
}

/// The `output` gets the member's leases.
fn last_state(member: &impl Machine, after: u64, output: Option<&File>) -> Result<Fingerprint> {
    let step = Step::LastState { found: member.found().clone().into(), after };
    let answer = member.run(step, Streams { input: None, output })?;
    let LastState { database, late } = serde_json::from_value(answer)?;
    match late {
        None => Ok(database),
        Some(Late::Users) => Err(changed_users()),
        Some(Late::Members) => bail!("etcd's members were changed during the take-over"),
        Some(Late::Alarms) => bail!(
            "etcd's alarms were changed during the take-over, so it may have taken writes; pause \
             any job that runs `etcdctl alarm disarm`"
        ),
    }
}

impl Copied {
    pub(super) fn new(leases: usize, keeper: LeaseKeeper) -> Copied {
        Copied { leases, _keeper: keeper }
    }

    /// Nothing else can change in a closed space.
    pub(crate) fn check_leases(&self, to: &Destination) -> Result<()> {
        if to.runtime.block_on(leases_of(&to.space))?.len() != self.leases {
            bail!("a lease has run out in space {}, because the cluster was slow", to.space.name());
        }
        Ok(())
    }
}
