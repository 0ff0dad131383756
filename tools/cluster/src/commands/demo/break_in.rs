//! The first part of the demo: a guest lies about a lock, searches for passwords, tries to read its
//! host's key, and is replaced. A temporary cluster goes in, and what the clients and the guest
//! reported comes out.

use std::io;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use client::admin::{Ignored, name_liars};
use coordination_client::{Coordination, DEFAULT_SPACE, lock_key};
use protocol::application::GAUGE_PREFIX;
use serde::Serialize;
use shared_registers::cluster::Wall;
use shared_registers::ids::ServerId;
use tokio::time::{sleep, timeout};

use super::passwords::Passwords;
use super::{DEADLINE, Print, liar, search};
use crate::health::counters::by_name;
use crate::local::new_cluster::Capacity;
use crate::local::serving;
use crate::local::supervisor::{Program, Role};
use crate::local::temp_cluster::{Spec, TempCluster};

/// The client that takes the lock, and the one that wants it too.
const HOLDER: u32 = 1;
const RIVAL: u32 = 2;
const LOCK: &str = "payroll";
/// The lock outlasts any pause of a busy machine.
const LOCK_TIME: Duration = Duration::from_secs(300);
/// A lie matters most here: the server after the first sequencer sends the bytes of the answers.
const VICTIM: ServerId = ServerId(1);
/// The pause before the rival asks again.
const ASK_INTERVAL: Duration = Duration::from_millis(50);

/// What happened. The names are those of `--json`.
#[derive(Serialize)]
pub(super) struct BreakIn {
    /// The client that holds the lock, as the rival was told.
    holder: u32,
    /// The server that the rival's client library named.
    liar: u16,
    wrong_answers: u64,
    sandbox: bool,
    /// Why the guest could not read its host's key. `None` if it could.
    key_error: Option<String>,
    passwords: Passwords,
}

pub(super) async fn show(f: usize, wall: Wall, print: Print) -> Result<BreakIn> {
    let spec = Spec { application: coordination::NAME, wall, ..Spec::new(f, RIVAL + 1) };
    let mut cluster = TempCluster::start_with(Capacity::Bytes(liar::CAPACITY), &spec).await?;
    let sandbox = cluster.supervisor.wall() != Wall::None;
    print(&introduction(&cluster))?;

    let holder = Coordination::connect(cluster.dir(), Some(HOLDER))?;
    let lock = holder.space_unchecked(DEFAULT_SPACE).lock(LOCK).ttl(LOCK_TIME).await?;
    let mut passwords = Passwords::store(&cluster).await?;
    print(&format!(
        "1. Client {HOLDER} takes the lock \"{LOCK}\". Client 0 stores two values:\n\
         \x20  \"{}\" in a plain space, and \"{}\" in an encrypted space.",
        passwords.plain, passwords.encrypted
    ))?;

    let program = liar::program(cluster.dir())?;
    replace_guest(&mut cluster, VICTIM, Some(program)).await?;
    print(&format!(
        "2. We play an intruder in guest {VICTIM}. It now tells everyone: \"The lock is yours.\""
    ))?;

    let lied_to = async |ignored: &[Ignored]| Ok(ignored.iter().any(|of| of.wrong > 0));
    let (owner, ignored) = ask_for_the_lock(&cluster, lied_to).await?;
    let named = ServerId::all(ignored.len()).zip(&ignored).filter(|(_, of)| of.wrong > 0);
    let (report, named) = (name_liars(&ignored).unwrap_or_default(), Vec::from_iter(named));
    let [(liar, of_liar)] = named[..] else { bail!("a client blames several servers: {report}") };
    print(&format!(
        "3. Client {RIVAL} asks for the lock. It still gets the truth: client {owner} holds it.\n\
         \x20  It also names the liar: \"{report}\"."
    ))?;

    passwords.found = passwords_found(&cluster, liar).await?;
    passwords.check()?;
    print(&format!(
        "4. The intruder searches its guest's whole state, and all requests, for \"{}\".\n\
         \x20  Plain space:      it FINDS \"{}\".\n\
         \x20  Encrypted space:  it finds nothing. Clients encrypt with a key that no guest gets.",
        search::PREFIX,
        passwords.found[0]
    ))?;

    let key_error = attempt_on_the_key(&cluster, liar).await?.map(|error| error.to_string());
    ensure!(key_error.is_some() || !sandbox, "guest {liar} read its host's key in the sandbox");
    let ending = match &key_error {
        Some(error) => format!("It fails: {error}."),
        None => "It SUCCEEDS, because the guest runs without a wall.\n   \
                 A real intruder could now take over the whole cluster, and read the clients' \
                 keys here."
            .to_owned(),
    };
    print(&format!("5. Guest {liar} tries to read its host's key. {ending}"))?;

    replace_guest(&mut cluster, liar, None).await?;
    let answers = async |_: &[Ignored]| Ok(report_of(&cluster, liar, "replies_sent").await? > 0);
    let (_, ignored) = ask_for_the_lock(&cluster, answers).await?;
    ensure!(ignored.iter().all(|of| of.wrong == 0), "the lies go on after guest {liar} is gone");
    ensure!(lock.is_held(), "client {HOLDER} has lost its lock");
    print(&format!(
        "6. We replace it with a clean guest. The lies stop, and client {HOLDER} still holds the \
         lock."
    ))?;

    lock.release().await?;
    holder.close().await;
    cluster.close()?;
    let wrong_answers = of_liar.wrong;
    Ok(BreakIn { holder: owner, liar: liar.0, wrong_answers, sandbox, key_error, passwords })
}

fn introduction(cluster: &TempCluster) -> String {
    format!(
        "{} servers are running on this machine. They survive a break-in at {} of them.\nEach \
         has a guest, which does the work{}, and a small host, which keeps the keys.\n",
        cluster.operator.cluster.n(),
        cluster.operator.cluster.f,
        match cluster.supervisor.wall() {
            Wall::Sandbox => " in a sandbox",
            Wall::Vm => " in a KVM machine",
            Wall::Emulator => " in an emulated machine",
            _ => "",
        }
    )
}

/// Kills a guest, starts `program` or the ordinary one in its place, and waits until it serves.
async fn replace_guest(
    cluster: &mut TempCluster,
    id: ServerId,
    program: Option<Program>,
) -> Result<()> {
    cluster.supervisor.kill(Role::GuestReplica, id)?;
    cluster.supervisor.set_guest(id, program);
    cluster.supervisor.start_again(Role::GuestReplica, id)?;
    serving::until_serving(&mut cluster.supervisor, &cluster.operator).await
}

/// The rival asks for the lock until `enough`, because `f + 1` servers may answer before it is
/// connected to the last one. Returns who holds the lock, and what the rival has ignored.
async fn ask_for_the_lock(
    cluster: &TempCluster,
    enough: impl AsyncFn(&[Ignored]) -> Result<bool>,
) -> Result<(u32, Vec<Ignored>)> {
    let rival = Coordination::connect(cluster.dir(), Some(RIVAL))?;
    let space = rival.space_unchecked(DEFAULT_SPACE);
    let ask = async {
        loop {
            let granted = space.lock(LOCK).try_now().await?;
            ensure!(granted.is_none(), "client {RIVAL} got a lock that client {HOLDER} holds");
            sleep(ASK_INTERVAL).await;
            if enough(&rival.ignored().await?).await? {
                return Ok(space.get(lock_key(LOCK)).await?);
            }
        }
    };
    let entry = timeout(DEADLINE, ask).await.context("a new guest does not answer clients")??;
    let owner = entry.map(|entry| entry.owner).filter(|owner| *owner == HOLDER);
    let owner = owner.with_context(|| format!("client {RIVAL} was not told who holds the lock"))?;
    let ignored = rival.ignored().await?;
    rival.close().await;
    Ok((owner, ignored))
}

/// The error that the lying guest got when it tried to read its host's key.
async fn attempt_on_the_key(cluster: &TempCluster, id: ServerId) -> Result<Option<io::Error>> {
    let errno = i32::try_from(gauge_of(cluster, id, liar::KEY_ERRNO).await?)?;
    Ok((errno != 0).then(|| io::Error::from_raw_os_error(errno)))
}

/// What the lying guest has found. It has searched before its first lie.
async fn passwords_found(cluster: &TempCluster, id: ServerId) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for index in 0..gauge_of(cluster, id, search::COUNT).await? {
        found.push(search::password(gauge_of(cluster, id, &search::gauge(index)).await?));
    }
    Ok(found)
}

async fn gauge_of(cluster: &TempCluster, id: ServerId, name: &str) -> Result<u64> {
    report_of(cluster, id, &format!("{GAUGE_PREFIX}{name}")).await
}

async fn report_of(cluster: &TempCluster, id: ServerId, name: &str) -> Result<u64> {
    let statuses = cluster.ask_all().await?;
    let value = statuses.servers().nth(id.index()).and_then(|status| by_name(status, name));
    value.with_context(|| format!("guest {id} does not report {name}"))
}
