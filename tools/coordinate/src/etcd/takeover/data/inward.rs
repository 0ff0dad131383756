//! Copies etcd into a space: first as a rehearsal, and then for good.
//!
//! The space is read back and compared with the snapshot. Once the members have stopped, the
//! snapshot is compared with the files of each. So the space has all that any of them has answered.

use std::fs::File;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, anyhow, bail};
use cluster_folder::shell::{quote, quote_path};
use cluster_tools::error::bad_input;
use coordination_client::limits::{LARGE_ENTRY_BYTES, MAX_SPACE_BYTES};
use coordination_client::{Range, Space, SpaceLimits};
use coordination_etcd::moving::{change_of, leases_of, users_of};
use etcd_snapshot::{Digest, Fingerprint, KeyHashes, Lease, Snapshot, Summary};
use indicatif::HumanBytes;

use super::calls::{Machine, call};
use super::last_state::{LastState, Late};
use super::space::{LeaseKeeper, closed, discard};
use super::steps::{Call, Step};
use super::{Rehearsal, interruptible, is_of_patroni, no_room, setting};
use crate::etcd::import;
use crate::etcd::takeover::link::on_each;
use crate::etcd::takeover::operator::Destination;
use crate::etcd::takeover::types::{Found, unrecognised};
use crate::etcd::wanted_space::WantedSpace;

/// The rehearsal fills this space, and deletes it again.
const TRIAL_SPACE: &str = "take-over-rehearsal";

/// A space that matches a snapshot. Its leases are renewed until this is dropped.
pub(crate) struct Copied {
    fingerprint: Fingerprint,
    /// The snapshot has etcd's log up to here.
    index: u64,
    summary: Summary,
    leases: Vec<Lease>,
    has_patroni: bool,
    /// How long the fingerprint took. That of a stopped member takes as long.
    hashing: Duration,
    _keeper: LeaseKeeper,
}

/// Does all that [`copy`] does, in a space of its own, while etcd takes writes.
pub(crate) fn rehearse(members: &[impl Machine], to: &Destination) -> Result<Rehearsal> {
    let source = members.first().context("no machine is named")?;
    let by_name = to.space.coordination().space_unchecked(TRIAL_SPACE);
    to.runtime.block_on(discard(&by_name))?;
    let tried = to.runtime.block_on(create_trial_space(to)).and_then(|space| {
        let began = Instant::now();
        let copied = transfer(source, to, &space, Call::Snapshot { is_last: false })?;
        Ok(Rehearsal {
            keys: copied.fingerprint.keys.count,
            bytes: copied.summary.bytes,
            users: copied.fingerprint.users.count,
            lease_ttls: copied.leases.iter().map(|lease| lease.ttl_s).collect(),
            has_patroni: copied.has_patroni,
            pause: began.elapsed() + copied.hashing,
            notes: notes(source.found(), &copied.summary),
            known_users: copied.fingerprint.passwords,
            wanted: WantedSpace::of(|name| setting(source.found(), name)),
        })
    });
    let discarded = to.runtime.block_on(discard(&by_name));
    tried.and_then(|rehearsal| discarded.map(|()| rehearsal))
}

/// It has the highest limits, because [`fit_space`](super::fit_space) raises those of the true one.
async fn create_trial_space(to: &Destination) -> Result<Space> {
    let service = to.space.coordination();
    if service.level().await?.is_none() {
        return Err(bad_input(format!(
            "this cluster still has the limits of an earlier release; first run `difato cluster \
             finish-upgrade --dir {}`",
            quote_path(&to.dir)
        )));
    }
    let options = closed(&to.space, MAX_SPACE_BYTES);
    let space = match to.space.is_encrypted()? {
        true => service.create_trial_space(TRIAL_SPACE, options).await?,
        false => service.create_space(TRIAL_SPACE, options).await?,
    };
    let mut limits = SpaceLimits::default();
    limits.max_entry_bytes = Some(LARGE_ENTRY_BYTES);
    space.set_limits(limits).await?;
    Ok(space)
}

/// Names the settings of etcd that exceed what any space allows, and an untested release.
fn notes(found: &Found, summary: &Summary) -> Vec<String> {
    let note = |(flag, most): (&str, u64)| {
        let given = setting(found, flag)?.parse().ok().filter(|given| *given > most)?;
        let [given, most] = [given, most].map(HumanBytes);
        Some(format!("etcd's --{flag} is {given}, and DifATo allows only {most}."))
    };
    let limits =
        [("max-request-bytes", LARGE_ENTRY_BYTES), ("quota-backend-bytes", MAX_SPACE_BYTES)];
    let release = import::untested_release(summary).map(|version| {
        format!("This is etcd {version}, and the whole move is tested only with 3.4 and 3.5.")
    });
    limits.into_iter().filter_map(note).chain(release).collect()
}

/// Copies a frozen etcd into the space, which must be closed and empty.
pub(crate) fn copy(
    members: &[impl Machine],
    to: &Destination,
    rehearsal: &Rehearsal,
) -> Result<Copied> {
    let source = members.first().context("no machine is named")?;
    let copied = transfer(source, to, &to.space, Call::Snapshot { is_last: true })?;
    if copied.fingerprint.passwords != rehearsal.known_users {
        return Err(changed_users());
    }
    Ok(copied)
}

fn changed_users() -> Error {
    anyhow!(
        "a program has asked etcd to change users or roles during the take-over; review them with \
         `etcdctl user list` and `etcdctl role list`, because etcd 3.4 and 3.5 let anybody do that \
         while the alarm is raised"
    )
}

/// A file whose errors say what to do.
struct Spool<'a>(&'a File);

impl Write for Spool<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(|why| io::Error::other(no_room(why)))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn unreadable(why: etcd_snapshot::Error) -> Error {
    unrecognised(format!("{} {why}", import::UNNAMED))
}

fn transfer(source: &impl Machine, to: &Destination, space: &Space, what: Call) -> Result<Copied> {
    let file = tempfile::tempfile().map_err(no_room)?;
    let index = call(source, what, &mut Spool(&file))?;
    let snapshot = Snapshot::open(file.try_clone()?).map_err(unreadable)?;
    let summary = snapshot.summary().clone();
    if summary.users + summary.roles > 0 && !space.is_encrypted()? {
        return Err(bad_input(format!(
            "etcd has users or roles, which need an encrypted space; first run `difato space \
             encrypt {} --client 0 --dir {}`",
            quote(to.space.name()),
            quote_path(&to.dir)
        )));
    }
    let hashed = to.runtime.spawn_blocking(move || {
        let began = Instant::now();
        snapshot.fingerprint().map(|fingerprint| (fingerprint, began.elapsed()))
    });
    let leases = to.runtime.block_on(import::fill(file, space, &to.dir, to.interrupted()))?;
    let _keeper = LeaseKeeper::start(to, space.clone());
    let (held, has_patroni) = interruptible(to, read_back(space))?;
    let (fingerprint, hashing) = to.runtime.block_on(hashed)?.map_err(unreadable)?;
    let granted = |it: &Lease| Lease { ttl_s: import::lease_ms(it, space).div_ceil(1000), ..*it };
    let expected = Fingerprint {
        // In a restored cluster, every space begins at a high revision.
        revision: fingerprint.revision.max(held.revision),
        leases: Digest::of_leases(leases.iter().map(granted).collect()),
        ..fingerprint
    };
    if let Some(what) = expected.difference(&held) {
        bail!("after the import, the {what} of space {} differ from those of etcd", space.name());
    }
    Ok(Copied { fingerprint, index, summary, leases, has_patroni, hashing, _keeper })
}

/// Also returns whether Patroni has keys there.
pub(super) async fn read_back(space: &Space) -> Result<(Fingerprint, bool)> {
    let revision = space.info().await?.revision;
    let mut keys = KeyHashes::default();
    let mut has_patroni = false;
    let mut pages = space.list(Range::ALL).at(revision);
    while let Some(page) = pages.next_page().await? {
        for change in page.entries.into_iter().filter_map(change_of) {
            has_patroni |= is_of_patroni(&change.key);
            keys.add(&change).map_err(unreadable)?;
        }
    }
    let leases = Digest::of_leases(read_leases(space).await?);
    let auth = users_of(space).await?;
    let users = Digest::of_users(auth.clone());
    let passwords = Digest::of_passwords(auth);
    Ok((Fingerprint { revision, keys: keys.digest(), leases, users, passwords }, has_patroni))
}

pub(super) async fn read_leases(space: &Space) -> Result<Vec<Lease>> {
    let leases = leases_of(space).await?.into_iter();
    Ok(leases.map(|it| Lease { id: it.number, ttl_s: it.ttl_ms.div_ceil(1000) }).collect())
}

/// Fails unless all members have stopped in the state that was copied, and the space still has it.
pub(crate) fn confirm(members: &[impl Machine], to: &Destination, copied: &Copied) -> Result<()> {
    on_each(members, |member| confirm_member(member, copied))?;
    // Nothing else can change in a closed space.
    if to.runtime.block_on(leases_of(&to.space))?.len() != copied.leases.len() {
        bail!("a lease has run out in space {}, because the cluster was slow", to.space.name());
    }
    Ok(())
}

fn confirm_member(member: &impl Machine, copied: &Copied) -> Result<()> {
    let step = Step::LastState { found: member.found().clone().into(), after: copied.index };
    let answer = member.run(step, &mut io::empty(), &mut io::sink())?;
    let LastState { database, late } = serde_json::from_value(answer)?;
    // Members may have hashed one password with different salts. A new password shows in the log.
    let database = Fingerprint { passwords: copied.fingerprint.passwords, ..database };
    match (late, copied.fingerprint.difference(&database)) {
        (None, None) => Ok(()),
        (Some(Late::Users), _) => Err(changed_users()),
        (Some(Late::Members), _) => bail!("etcd's members were changed during the take-over"),
        (Some(Late::Alarms), _) => bail!(
            "etcd's alarms were changed during the take-over, so it may have taken writes; pause \
             any job that runs `etcdctl alarm disarm`"
        ),
        (None, Some(what)) => Err(unrecognised(format!(
            "etcd's members disagree: the {what} on {} differ from those on the first machine",
            member.name()
        ))),
    }
}
