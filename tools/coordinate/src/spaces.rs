//! `difato space` and `difato settings`. Flags go in, and the resulting options come out.

pub mod args;
mod checking;
pub(crate) mod encryption;
pub(crate) mod limits;
mod new_key;

use std::cell::Cell;
use std::path::Path;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::shell::quote_path;
use cluster_tools::error::bad_input;
use cluster_tools::{capacity, output};
use coordination_client::admin::{LevelInfo, SpaceInfo, SpaceLimits, SpaceOptions, Who};
use coordination_client::limits::{DEFAULT_SPACE_BYTES, PLAIN_SPACE_TIME};
use coordination_client::{Coordination, Error, Refusal, Space, key_file};
use futures_util::future::join_all;
use serde_json::{Value, json};
use shared_registers::cluster::Paths;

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
        SpaceCommand::Create { name, encrypted, plain: false, .. }
            if *encrypted || encryption::has_key_file(&dir, name) =>
        {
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
        SpaceCommand::Create { name, encrypted, plain, flags } => {
            if *plain {
                check_no_key(&dir, name)?;
            }
            let (space, level) = create(service, &dir, (name, *encrypted), flags).await?;
            if !plain && service.expects_encryption() && !space.is_encrypted()? {
                warn_of_plain_space(&dir, name);
            }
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
        SpaceCommand::Delete { name } => {
            service.delete_space(name).await?;
            let key = key_file::path(&Paths::new(&dir), name);
            if key.exists() {
                let at = key.display();
                output::eprint(&format!(
                    "{at} stays, for backups; the operator's `difato space create` makes a new key"
                ));
            } else if service.expects_encryption() {
                // S3: running clients take the space for plain until then.
                tokio::time::sleep(PLAIN_SPACE_TIME).await;
            }
            print::result(as_json, &json!({ "deleted": name }), &format!("deleted space {name}"))
        }
    };
    let so_far = args.target.connected(work).await;
    checking::finish(check.filter(|_| has_changed.get()), so_far).await
}

/// A key file would make the new space an encrypted one.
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

fn warn_of_plain_space(dir: &Path, name: &str) {
    let command = match Folder::is_operators(&Paths::new(dir)) {
        true => format!("run `difato space encrypt {name} --client 0 --dir {}`", quote_path(dir)),
        false => "ask the operator to encrypt it".to_owned(),
    };
    output::eprint(&format!(
        "the space {name:?} is not encrypted, so servers and backups will show its values; before \
         you store any, {command}; --encrypted or --plain avoids this warning"
    ));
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
    (name, encrypted): (&str, bool),
    flags: &OptionFlags,
) -> Result<(Space, Option<LevelInfo>)> {
    // Who restricts one right does not want the others open to everybody.
    let restricted = flags.read.is_some() || flags.add.is_some() || flags.take.is_some();
    let users = if restricted { Who::only([service.client_id()]) } else { Who::All };
    let options = apply(flags, SpaceOptions::open_to(users));
    let wanted = limits::apply(&flags.limits, SpaceLimits::default());
    wanted.validate().map_err(Error::from)?;
    let all = with_history(&options, wanted);
    let level = if all > SMALL_SPACE_BYTES { Some(service.capacity().await?) } else { None };
    let space = if encrypted || encryption::has_key_file(dir, name) {
        encryption::create(service, dir, name, options).await?
    } else {
        service.create_space(name, options).await?
    };
    if flags.limits == LimitFlags::default() {
        return Ok((space, level));
    }
    match space.set_limits(wanted).await {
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
    let new = apply(flags, old.clone());
    let new_limits = limits::apply(&flags.limits, old_limits);
    let grows = with_history(&new, new_limits) > with_history(&old, old_limits);
    // Even a smaller size may be more than the capacity holds.
    let may_lack_room = grows || flags.bytes.is_some();
    let level = if may_lack_room { Some(space.coordination().capacity().await?) } else { None };
    Ok((set(space, old, new, (new_limits != old_limits).then_some(new_limits)).await?, level))
}

/// The bytes of a full space and its history.
fn with_history(options: &SpaceOptions, limits: SpaceLimits) -> u64 {
    options.bytes.saturating_add(limits.history_bytes.unwrap_or(options.bytes))
}

async fn set(
    space: &Space,
    old: SpaceOptions,
    new: SpaceOptions,
    new_limits: Option<SpaceLimits>,
) -> Result<SpaceInfo> {
    let Some(new_limits) = new_limits else {
        return Ok(space.set_options(new).await?);
    };
    new_limits.validate().map_err(Error::from)?;
    // The default budget follows the size. It must not drop history between the two requests.
    if new.bytes < old.bytes {
        space.set_limits(new_limits).await?;
        return Ok(space.set_options(new).await?);
    }
    // The new options may take away the right to set the limits.
    let administer = old.administer.clone();
    space.set_options(SpaceOptions { administer, ..new.clone() }).await?;
    if let Err(error) = space.set_limits(new_limits).await {
        if space.set_options(old).await.is_err() {
            output::eprint("the other options were changed");
        }
        return Err(error.into());
    }
    Ok(space.set_options(new).await?)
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

fn apply(flags: &OptionFlags, old: SpaceOptions) -> SpaceOptions {
    let right = |flag: &Option<Who>, old| flag.clone().or(flags.users.clone()).unwrap_or(old);
    let bytes = flags.bytes.unwrap_or(old.bytes);
    // A space that is not divided stays so.
    let share = old.per_client.map(|it| if it >= old.bytes { it.max(bytes) } else { it });
    SpaceOptions {
        read: right(&flags.read, old.read),
        add: right(&flags.add, old.add),
        take: right(&flags.take, old.take),
        administer: flags.administer.clone().unwrap_or(old.administer),
        owner_only: flags.owner_only.unwrap_or(old.owner_only),
        bytes,
        per_client: flags.per_client.or(share),
        drop_oldest: flags.drop_oldest.unwrap_or(old.drop_oldest),
    }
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
        let mut settings = service.settings().await?;
        if args.creators.is_some() || args.max_entry_bytes.is_some() {
            settings.creators = args.creators.clone().unwrap_or(settings.creators);
            settings.max_entry_bytes = args.max_entry_bytes.unwrap_or(settings.max_entry_bytes);
            service.set_settings(settings.clone()).await?;
        }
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
