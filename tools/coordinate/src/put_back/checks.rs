//! Whether a plan can be carried out whole. Each refusal names its cause and the remedy, before
//! anything is written.

use std::path::Path;

use anyhow::Result;
use cluster_tools::error::bad_input;
use coordination_client::admin::{SpaceInfo, Who};
use coordination_client::failure::Measure;
use coordination_client::limits::{ENCRYPTION_BYTES, ENTRY_COST_BYTES, INDEX_CHARGE};
use coordination_client::{Coordination, Error, Range, Refusal, Space};
use indicatif::HumanBytes;
use tokio::time::timeout;

use super::plan::{Plan, Write, cost};
use crate::UNREACHED_CLOSE;
use crate::spaces::limits::{NUMBERS_BYTES, advise_on_entry, lacks_capacity};

/// After a take-over, only the front ends have rights. A client without any cannot see the options,
/// so client 0 looks them up if its key is in `dir`.
pub(super) async fn may_read(space: &Space, dir: &Path) -> Result<()> {
    let mut info = space.info().await;
    if matches!(info, Err(Error::Refused(Refusal::Denied { .. })))
        && let Ok(administrator) = Coordination::connect(dir, Some(0))
    {
        info = administrator.space_unchecked(space.name()).info().await.or(info);
        let _ = timeout(UNREACHED_CLOSE, administrator.close()).await;
    }
    let info = info?;
    require(&info, space.coordination().client_id(), ("read", &info.options.read))
}

pub(super) async fn check(space: &Space, plan: &Plan) -> Result<()> {
    check_rights(plan)?;
    advise_on_entry(space, check_largest_entry(space, plan).await)?;
    let encryption = if space.is_encrypted()? { ENCRYPTION_BYTES as u64 } else { 0 };
    check_space(space, plan, encryption).await?;
    check_capacity(space, plan, encryption).await
}

fn require(space: &SpaceInfo, client: u32, (right, holders): (&str, &Who)) -> Result<()> {
    let Who::Only(clients) = holders else { return Ok(()) };
    if clients.contains(&client) {
        return Ok(());
    }
    let remedy = match clients.first() {
        Some(other) => format!("give --client with one that has it, such as {other}"),
        None => "no client has it, so grant it with `difato space change`".to_owned(),
    };
    let name = &space.name;
    Err(bad_input(format!("client {client} lacks the right {right} in space {name}; {remedy}")))
}

fn check_rights(Plan { space, client, writes, .. }: &Plan) -> Result<()> {
    let (options, client) = (&space.options, *client);
    if writes.iter().any(|write| write.replaces.is_none()) {
        require(space, client, ("add", &options.add))?;
    }
    let mut owners = writes.iter().filter_map(|it| Some(it.replaces.as_ref()?.owner)).peekable();
    if owners.peek().is_some() {
        require(space, client, ("take", &options.take))?;
    }
    let takes_only_own = options.owner_only && client != 0 && !options.administer.includes(client);
    match owners.find(|owner| takes_only_own && *owner != client) {
        Some(owner) => Err(bad_input(format!(
            "client {client} may not reset the entries of client {owner}, because space {} is \
             owner-only; give --client with their owner or an administrator",
            space.name
        ))),
        None => Ok(()),
    }
}

async fn check_largest_entry(space: &Space, plan: &Plan) -> Result<()> {
    let most = space.limits().await?.max_entry_bytes;
    let size = |write: &Write| (write.key.size() + write.content.value.len()) as u64;
    if plan.writes.iter().any(|write| size(write) > most) {
        return Err(Error::from(Refusal::TooLarge(Measure::Entry, most)).into());
    }
    Ok(())
}

/// The most by which the writes raise a sum at any time, since they are made in their order.
fn growth(plan: &Plan, added: impl Fn(&Write) -> u64, freed: impl Fn(&Write) -> u64) -> u64 {
    let (mut sum, mut peak) = (0_i64, 0);
    for write in &plan.writes {
        sum += added(write) as i64 - freed(write) as i64;
        peak = peak.max(sum);
    }
    peak as u64
}

/// This also holds for a space that drops its oldest entries, so that no entry gives way.
async fn check_space(space: &Space, plan: &Plan, encryption: u64) -> Result<()> {
    let SpaceInfo { name, options, used_bytes, .. } = &plan.space;
    let added = |write: &Write| write.cost() + encryption;
    let freed = |write: &Write, owner: Option<u32>| {
        let replaced = write.replaces.as_ref().filter(|it| owner.is_none_or(|one| one == it.owner));
        replaced.map_or(0, |it| it.cost + encryption)
    };
    let of_space = growth(plan, added, |write| freed(write, None));
    let of_share = growth(plan, added, |write| freed(write, Some(plan.client)));
    // The service does not say how much one client uses, so count it only if the answer matters.
    let own_bytes = match used_bytes + of_share > options.share() {
        true => owned_bytes(space, plan.client, encryption).await?,
        false => 0,
    };
    let limits = [
        ("bytes", of_space, *used_bytes, options.bytes),
        ("per-client", of_share, own_bytes, options.share()),
    ];
    let mut exceeded =
        limits.iter().filter(|(_, more, used, most)| *more > 0 && used + more > *most);
    let Some((_, needed, used, most)) = exceeded.clone().next() else { return Ok(()) };
    // With an eighth more, the space is not full at once.
    let mebibytes = |bytes: u64| (bytes + bytes / 8).div_ceil(1 << 20);
    let flags = exceeded
        .by_ref()
        .map(|(flag, more, used, _)| format!(" --{flag} {}MiB", mebibytes(used + more)));
    Err(bad_input(format!(
        "the entries need {}, and space {name} has room for {} from client {}; enlarge it with \
         `difato space change {name} --client 0{}`",
        HumanBytes(*needed),
        HumanBytes(most.saturating_sub(*used)),
        plan.client,
        String::from_iter(flags)
    )))
}

async fn owned_bytes(space: &Space, client: u32, encryption: u64) -> Result<u64> {
    let (mut pages, mut bytes) = (space.list(Range::ALL), 0);
    while let Some(page) = pages.next_page().await? {
        for entry in page.entries.iter().filter(|entry| entry.owner == client) {
            bytes += cost(&entry.key, &entry.value, entry.readers.as_deref()) + encryption;
        }
    }
    Ok(bytes)
}

async fn check_capacity(space: &Space, plan: &Plan, encryption: u64) -> Result<()> {
    // The key is in the entry and in an index.
    let besides_cost = |write: &Write| {
        NUMBERS_BYTES + INDEX_CHARGE + encryption + write.key.as_bytes().len() as u64
    };
    let added = |write: &Write| write.cost() + besides_cost(write) - ENTRY_COST_BYTES;
    let freed = |write: &Write| {
        write.replaces.as_ref().map_or(0, |it| it.cost + besides_cost(write) - ENTRY_COST_BYTES)
    };
    let level = space.coordination().capacity().await?;
    match lacks_capacity(level, growth(plan, added, freed), "") {
        Some(why) => Err(bad_input(format!("the plan {why}"))),
        None => Ok(()),
    }
}
