//! `difato space` and `difato settings`. Flags go in, and the resulting options come out.

pub mod args;
mod checking;
pub(crate) mod encryption;
pub(crate) mod limits;
mod new_key;

use std::cell::Cell;
use std::path::Path;

use anyhow::Result;
use cluster_tools::error::bad_input;
use cluster_tools::{capacity, output, question};
use coordination_client::admin::{
    LevelInfo, RightChange, SpaceChange, SpaceInfo, SpaceLimits, SpaceOptions, Who,
};
use coordination_client::limits::DEFAULT_SPACE_BYTES;
use coordination_client::{Coordination, Error, Refusal, Space, key_file};
use futures_util::future::join_all;
use serde_json::{Value, json};
use shared_registers::cluster::Paths;
use tokio::task::spawn_blocking;

use crate::print;
use crate::spaces::args::{LimitFlags, OptionFlags, SettingsArgs, SpaceArgs, SpaceCommand};
use crate::spaces::new_key::NewKey;

const COLUMNS: [&str; 5] = ["name", "revision", "entries", "used_bytes", "bytes"];
const DETAILS: [&str; 8] =
    ["per_client", "oldest", "read", "add", "take", "administer", "owner_only", "drop_oldest"];
/// Text shows it only where it is true.
const ENCRYPTED: &str = "encrypted";

/// A new space of up to this size with its history leaves the capacity as it is.
const SMALL_SPACE_BYTES: u64 = 2 * DEFAULT_SPACE_BYTES;

/// Runs `difato space`.
pub(super) async fn run(args: &SpaceArgs) -> Result<()> {
    let (as_json, dir) = (args.target.json, args.target.dir()?);
    // The folder may get another generation, so this comes before the connection.
    match &args.command {
        SpaceCommand::Encrypt { name, force, .. } => {
            encryption::check_folder(&dir, name, *force).await?;
        }
        SpaceCommand::Create { name, plain: false, .. } => {
            encryption::check_folder(&dir, name, false).await?;
        }
        _ => {}
    }
    let check = checking::begin(&args.command, &dir).await?;
    // A command that is refused has no result to try, but one that fails after its change has.
    let has_changed = Cell::new(false);
    let make_room_and_show = async |space: &Space, info: &SpaceInfo, flags: &OptionFlags, level| {
        has_changed.set(true);
        if let Some(level) = level {
            let free = info.options.bytes.saturating_sub(info.used_bytes);
            let history = flags.limits.history.and_then(|size| size.0);
            capacity::make_room(space.coordination(), &dir, level, (free, history)).await;
        }
        show(as_json, space, info).await
    };
    let work = async |service: &Coordination| match &args.command {
        SpaceCommand::Encrypt { name, from, prepare, force } => {
            NewKey::new(service.space_unchecked(name), &dir, as_json, &has_changed)
                .run(*from, *prepare, *force)
                .await
        }
        SpaceCommand::Create { name, plain, flags, .. } => {
            let (space, level) = create(service, &dir, (name, *plain), flags).await?;
            make_room_and_show(&space, &space.info().await?, flags, level).await
        }
        SpaceCommand::Change { flags, .. } if *flags == OptionFlags::default() => {
            Err(bad_input("nothing to change; give an option such as --bytes or --read"))
        }
        SpaceCommand::Change { name, flags } => {
            let space = service.space_unchecked(name);
            let (info, level) = change(&space, flags).await?;
            make_room_and_show(&space, &info, flags, level).await
        }
        SpaceCommand::Show { name } => {
            let space = service.space_unchecked(name);
            show(as_json, &space, &space.info().await?).await
        }
        SpaceCommand::List => list(as_json, service).await,
        SpaceCommand::Delete { name, yes } => {
            delete(service, &dir, name, *yes).await?;
            print::result(as_json, &json!({ "deleted": name }), &format!("deleted space {name}"))
        }
    };
    let so_far = args.target.connected(work).await;
    checking::finish(check.filter(|_| has_changed.get()), so_far).await
}

/// The clients of a folder with a key file would refuse the plain space.
fn check_no_key(dir: &Path, name: &str) -> Result<()> {
    let key = key_file::path(&Paths::new(dir), name);
    if !key.exists() {
        return Ok(());
    }
    Err(bad_input(format!(
        "the name {name:?} has the key file {}, so its space cannot be plain; choose another \
         name, or leave out --plain",
        key.display()
    )))
}

async fn delete(service: &Coordination, dir: &Path, name: &str, is_confirmed: bool) -> Result<()> {
    if is_confirmed {
        service.delete_space(name).await?;
    } else if !service.delete_space_if_empty(name).await? {
        confirm_deletion(service, name).await?;
        service.delete_space(name).await?;
    }
    let key = key_file::path(&Paths::new(dir), name);
    if key.exists() {
        let at = key.display();
        output::eprint(&format!(
            "{at} stays, for backups; the operator's `difato space create` makes a new key"
        ));
    }
    Ok(())
}

/// Fails unless the operator agrees to delete the space that has this name now.
async fn confirm_deletion(service: &Coordination, name: &str) -> Result<()> {
    // Unlike `Space::info`, the list needs no space key.
    let find = async || -> Result<SpaceInfo, Error> {
        let found = service.spaces().await?.into_iter().find(|space| space.name == name);
        found.ok_or_else(|| Refusal::NoSpace(name.to_owned()).into())
    };
    let shown = find().await?;
    let contents = match shown.entries {
        0 => "its users of etcd, or the import that is under way".to_owned(),
        entries => print::counted(entries, "entry"),
    };
    let action = format!("delete the space {name} with {contents}");
    // The connection must go on while the operator thinks.
    spawn_blocking(move || question::ask_to(&action)).await??;
    if find().await?.id != shown.id {
        return Err(bad_input(format!(
            "nothing was deleted, because the space {name} was replaced since the question; run \
             this again"
        )));
    }
    Ok(())
}

async fn list(as_json: bool, service: &Coordination) -> Result<()> {
    let describe = async |info: &SpaceInfo| {
        let space = service.space_unchecked(&info.name);
        let lacks_key = matches!(space.info().await, Err(Error::SpaceKey { .. }));
        to_json(info, lacks_key || matches!(space.is_encrypted(), Ok(true)))
    };
    let spaces = join_all(service.spaces().await?.iter().map(describe)).await;
    let mut names = COLUMNS.to_vec();
    names.extend(spaces.iter().any(|space| space[ENCRYPTED] == true).then_some(ENCRYPTED));
    print::table(as_json, &spaces, &names)
}

/// Also returns the capacity if that may have to grow.
async fn create(
    service: &Coordination,
    dir: &Path,
    (name, plain): (&str, bool),
    flags: &OptionFlags,
) -> Result<(Space, Option<LevelInfo>)> {
    let named = to_change(flags);
    let for_creator = SpaceOptions::open_to(Who::only([service.client_id()]));
    let options = named.applied_to(&for_creator).map_err(Error::from)?;
    let wanted = named.applied_to_limits(SpaceLimits::default());
    wanted.validate().map_err(Error::from)?;
    let all = with_history(&options, wanted);
    let level = if all > SMALL_SPACE_BYTES { Some(service.capacity().await?) } else { None };
    let space = if plain {
        check_no_key(dir, name)?;
        service.create_plain_space(name, options).await?
    } else {
        encryption::create(service, dir, name, options).await?
    };
    if flags.limits == LimitFlags::default() {
        return Ok((space, level));
    }
    // The options are left out, because naming a right again could undo another's change.
    let mut limits = SpaceChange::default();
    limits.max_entry_bytes = named.max_entry_bytes;
    limits.history_bytes = named.history_bytes;
    limits.compaction = named.compaction;
    match space.change(limits).await {
        Ok(_) => Ok((space, level)),
        Err(error) => {
            if service.delete_space(name).await.is_err() {
                output::eprint(&format!("the space {name} may exist, without these limits"));
            }
            Err(error.into())
        }
    }
}

/// Also returns the capacity if that may have to grow.
async fn change(space: &Space, flags: &OptionFlags) -> Result<(SpaceInfo, Option<LevelInfo>)> {
    let (old, old_limits) = (space.info().await?.options, space.limits().await?.limits);
    let change = to_change(flags);
    // The service applies the change itself. These results only say whether it needs more room.
    let new = change.applied_to(&old).map_err(Error::from)?;
    let new_limits = change.applied_to_limits(old_limits);
    new_limits.validate().map_err(Error::from)?;
    let grows = with_history(&new, new_limits) > with_history(&old, old_limits);
    // Even a smaller size may be more than the capacity holds.
    let may_lack_room = grows || flags.bytes.is_some();
    let level = if may_lack_room { Some(space.coordination().capacity().await?) } else { None };
    Ok((space.change(change).await?, level))
}

/// The bytes of a full space and its history.
fn with_history(options: &SpaceOptions, limits: SpaceLimits) -> u64 {
    options.bytes.saturating_add(limits.history_bytes.unwrap_or(options.bytes))
}

async fn show(as_json: bool, space: &Space, info: &SpaceInfo) -> Result<()> {
    let encrypted = space.is_encrypted()?;
    let (mut object, mut names) = (to_json(info, encrypted), [&COLUMNS[..], &DETAILS].concat());
    names.extend(encrypted.then_some(ENCRYPTED));
    let limits = match space.limits().await {
        // The client has just given up its last right in the space.
        Err(Error::Refused(Refusal::Denied { .. })) => None,
        limits => Some(limits?),
    };
    if let Some(limits) = limits {
        limits::add_to_json(&mut object, &limits);
        names.extend(limits::NAMES);
    }
    print::members(as_json, &object, &names)
}

/// A change that names exactly the fields of the given flags.
fn to_change(flags: &OptionFlags) -> SpaceChange {
    let set = |clients: Option<&Who>| clients.cloned().map_or(RightChange::Keep, RightChange::Set);
    let or_users = |flag: &Option<Who>| set(flag.as_ref().or(flags.users.as_ref()));
    let mut change = SpaceChange::default();
    change.read = or_users(&flags.read);
    change.add = or_users(&flags.add);
    change.take = or_users(&flags.take);
    change.administer = set(flags.administer.as_ref());
    change.owner_only = flags.owner_only;
    change.bytes = flags.bytes;
    change.per_client = flags.per_client.map(Some);
    change.drop_oldest = flags.drop_oldest;
    change.max_entry_bytes = flags.limits.max_entry_bytes.map(|size| size.0);
    change.history_bytes = flags.limits.history.map(|size| size.0);
    change.compaction = flags.limits.auto_compaction;
    change
}

fn to_json(space: &SpaceInfo, encrypted: bool) -> Value {
    let SpaceInfo { name, options, revision, oldest, entries, used_bytes, .. } = space;
    json!({
        "name": name, "revision": revision, "oldest": oldest, "entries": entries,
        "used_bytes": used_bytes, "bytes": options.bytes, "per_client": options.share(),
        "read": clients(&options.read), "add": clients(&options.add),
        "take": clients(&options.take), "administer": clients(&options.administer),
        "owner_only": options.owner_only, "drop_oldest": options.drop_oldest,
        ENCRYPTED: encrypted,
    })
}

fn clients(who: &Who) -> Value {
    match who {
        Who::All => json!("all"),
        Who::Only(clients) => json!(clients),
    }
}

/// Runs `difato settings`.
pub(super) async fn settings(args: &SettingsArgs) -> Result<()> {
    let work = async |service: &Coordination| {
        if let Some(bytes) = args.capacity {
            capacity::set(service, &args.target.dir()?, bytes).await?;
        }
        let settings = if args.creators.is_some() || args.max_entry_bytes.is_some() {
            service.change_settings(args.creators.clone(), args.max_entry_bytes).await?
        } else {
            service.settings().await?
        };
        let LevelInfo { level, capacity, footprint, data_bytes, .. } = service.capacity().await?;
        let object = json!({
            "level": level,
            "creators": clients(&settings.creators),
            "max_entry_bytes": settings.max_entry_bytes,
            "shortest_lease_ms": service.shortest_lease().as_millis() as u64,
            "capacity_bytes": capacity,
            "footprint_bytes": footprint,
            "data_bytes": data_bytes,
        });
        let names = [
            "creators",
            "max_entry_bytes",
            "shortest_lease_ms",
            "level",
            "capacity_bytes",
            "footprint_bytes",
            "data_bytes",
        ];
        print::members(args.target.json, &object, &names)
    };
    limits::advise_on_size(args.target.connected(work).await)
}
