//! `difato space` and `difato settings`. Flags go in, and the resulting options come out.

pub mod args;

use anyhow::Result;
use cluster_tools::error::bad_input;
use coordination_client::{Coordination, SpaceInfo, SpaceOptions, Who};
use serde_json::{Value, json};

use crate::print;
use crate::spaces::args::{OptionFlags, SettingsArgs, SpaceArgs, SpaceCommand};

const COLUMNS: [&str; 5] = ["name", "revision", "entries", "used_bytes", "bytes"];
const DETAILS: [&str; 8] =
    ["per_client", "oldest", "read", "add", "take", "administer", "owner_only", "drop_oldest"];

/// Runs `difato space`.
pub(super) async fn run(args: &SpaceArgs) -> Result<()> {
    let as_json = args.target.json;
    let show = |info| print::members(as_json, &to_json(&info), &[&COLUMNS[..], &DETAILS].concat());
    let work = async |service: &Coordination| match &args.command {
        SpaceCommand::Create { name, flags } => {
            // Who restricts one right does not want the others open to everybody.
            let restricted = flags.read.is_some() || flags.add.is_some() || flags.take.is_some();
            let users = if restricted { Who::only([service.client_id()]) } else { Who::All };
            let options = apply(flags, SpaceOptions::open_to(users));
            show(service.create_space(name, options).await?.info().await?)
        }
        SpaceCommand::Change { flags, .. } if *flags == OptionFlags::default() => {
            Err(bad_input("nothing to change; give an option such as --bytes or --read"))
        }
        SpaceCommand::Change { name, flags } => {
            let space = service.space_unchecked(name);
            show(space.set_options(apply(flags, space.info().await?.options)).await?)
        }
        SpaceCommand::Show { name } => show(service.space_unchecked(name).info().await?),
        SpaceCommand::List => {
            let spaces = Vec::from_iter(service.spaces().await?.iter().map(to_json));
            print::table(as_json, &spaces, &COLUMNS)
        }
        SpaceCommand::Delete { name } => {
            service.delete_space(name).await?;
            print::result(as_json, &json!({ "deleted": name }), &format!("deleted space {name}"))
        }
    };
    args.target.connected(work).await
}

fn apply(flags: &OptionFlags, old: SpaceOptions) -> SpaceOptions {
    let right = |flag: &Option<Who>, old| flag.clone().or(flags.users.clone()).unwrap_or(old);
    SpaceOptions {
        read: right(&flags.read, old.read),
        add: right(&flags.add, old.add),
        take: right(&flags.take, old.take),
        administer: flags.administer.clone().unwrap_or(old.administer),
        owner_only: flags.owner_only.unwrap_or(old.owner_only),
        bytes: flags.bytes.unwrap_or(old.bytes),
        per_client: flags.per_client.or(old.per_client),
        drop_oldest: flags.drop_oldest.unwrap_or(old.drop_oldest),
    }
}

fn to_json(space: &SpaceInfo) -> Value {
    let SpaceInfo { name, options, revision, oldest, entries, used_bytes, .. } = space;
    json!({
        "name": name, "revision": revision, "oldest": oldest, "entries": entries,
        "used_bytes": used_bytes, "bytes": options.bytes, "per_client": options.share(),
        "read": clients(&options.read), "add": clients(&options.add),
        "take": clients(&options.take), "administer": clients(&options.administer),
        "owner_only": options.owner_only, "drop_oldest": options.drop_oldest,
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
        let mut settings = service.settings().await?;
        if args.creators.is_some() || args.max_entry_bytes.is_some() {
            settings.creators = args.creators.clone().unwrap_or(settings.creators);
            settings.max_entry_bytes = args.max_entry_bytes.unwrap_or(settings.max_entry_bytes);
            service.set_settings(settings.clone()).await?;
        }
        let object = json!({
            "creators": clients(&settings.creators),
            "max_entry_bytes": settings.max_entry_bytes,
            "shortest_lease_ms": service.shortest_lease().as_millis() as u64,
        });
        let names = ["creators", "max_entry_bytes", "shortest_lease_ms"];
        print::members(args.target.json, &object, &names)
    };
    args.target.connected(work).await
}
