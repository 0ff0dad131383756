//! Finds out who gets new keys, and checks all that could stop the command halfway. Nothing is
//! changed.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, bail};
use cluster_folder::Folder;
use cluster_folder::admin::{plan_path, replacing_path};
use cluster_folder::machines::{FrontEnd, Machine, Machines};
use cluster_folder::shell::quote_path;
use cluster_folder::space_keys::SpaceKeys;
use coordination_client::Coordination;
use shared_registers::cluster::ServerAddresses;

use super::{ReplaceKeysArgs, read_earlier_keys, steps};
use crate::catch_up::{self, confirming, settings};
use crate::commands::generation::change;
use crate::commands::members::{Change, chosen_ids};
use crate::error::bad_input;
use crate::health::comparison::own_list;
use crate::health::differing::{REMEDY, SNAPSHOTS_DIFFER, snapshots_differ};
use crate::health::{STATUS_TIMEOUT, capacity, revived_keys};
use crate::remote::ssh::Prompts;
use crate::remote::{catalog, client, machines, ssh};
use crate::session::{self, Operator};
use crate::side_by_side::side_by_side;
use crate::units::{list_clients, name_clients};

pub(super) struct Plan {
    /// The present servers that stay.
    pub(super) servers: Vec<ServerAddresses>,
    pub(super) machines: Vec<Machine>,
    /// The other active clients, except client 0.
    pub(super) unlisted: BTreeSet<u32>,
    /// The clients whose keys from before earlier rotations are lost here. That is no reason to
    /// refuse, because a thief must still be shut out.
    pub(super) without_former_keys: BTreeSet<u32>,
    pub(super) spaces: Spaces,
    /// The clients with which the cluster began. All later ones were added by someone.
    first_clients: u32,
}

/// The encrypted spaces.
#[derive(Default)]
pub(super) struct Spaces {
    /// These get a new key.
    pub(super) open: Vec<String>,
    /// A restore has brought these back without their keys, so nobody here can copy their values.
    /// That is no reason to refuse: the keys may be lost, and a thief must still be shut out.
    pub(super) closed: Vec<String>,
}

/// The checks that need no other machine.
pub(super) fn check_folder(args: &ReplaceKeysArgs) -> Result<()> {
    let (folder, dir) = (Folder::lock(&args.dir)?, &args.dir);
    folder.check_owner()?;
    folder.check_outside(&args.keys)?;
    folder.signing_key(0)?;
    let why = if folder.has_never_run() {
        "the servers are not set up yet".to_owned()
    } else if folder.servers().next().is_some() {
        format!("a server runs in {}, but each needs a folder of its own", dir.display())
    } else if plan_path(&folder.paths).exists() && !replacing_path(&folder.paths).exists() {
        "a change of the servers is unfinished; first repeat its command".to_owned()
    } else {
        return Ok(());
    };
    Err(bad_input(format!("nothing was changed, because {why}")))
}

impl Plan {
    pub(super) fn new(args: &ReplaceKeysArgs) -> Result<Plan> {
        let comparison = catch_up::compare_with_hosts(&args.dir)?;
        let folder = Folder::open(&args.dir)?;
        revived_keys::check_revoked_again(&folder)?;
        let servers = staying_servers(&folder, args)?;
        settings::check(&args.dir, &servers, read_earlier_keys(args)?.as_ref())?;
        let list = own_list(&folder)?;
        let all = 0..list.roster.clients(folder.cluster.clients);
        let ids = BTreeSet::from_iter(all.filter(|id| !list.roster.is_revoked(*id)));
        check_client_keys(&folder, &ids)?;
        let rotation = Change::Rotate { ids: ids.clone(), lose_secrets: false };
        chosen_ids(&rotation, &list, folder.cluster.clients)?;
        let listed = Machines::load(&folder.paths)?;
        let machines = Vec::from_iter(listed.active().cloned());
        comparison.check_spaces(|_| true).map_err(|why| {
            bad_input(format!(
                "{why}; if a thief has made that key, run `difato client rotate --dir {} --ssh 0`, \
                 and delete the space or restore a backup",
                quote_path(&args.dir)
            ))
        })?;
        comparison.check_spaces_of(&Vec::from_iter(&machines))?;
        side_by_side(&machines, |machine| check_machine(args, machine))
            .into_iter()
            .collect::<Result<()>>()?;
        let mut without_former_keys = BTreeSet::new();
        for id in &ids {
            if folder.lacks_former_keys(&list, *id)? {
                without_former_keys.insert(*id);
            }
        }
        let is_unlisted = |id: &u32| *id != 0 && listed.of_client(*id).is_none();
        Ok(Plan {
            servers,
            unlisted: ids.into_iter().filter(is_unlisted).collect(),
            machines,
            without_former_keys,
            spaces: session::runtime()?.block_on(encrypted_spaces(&folder))?,
            first_clients: folder.cluster.clients,
        })
    }

    pub(super) fn describe(&self, args: &ReplaceKeysArgs) -> Result<String> {
        let mut text = "Plan: new keys for the admin, the operator and all of these.".to_owned();
        let servers = match &args.machines {
            Some(words) => change::servers(&Folder::open(&args.dir)?, words)?,
            None => self.servers.clone(),
        };
        for server in &servers {
            text += &format!("\n  {}", ssh::name(server));
        }
        text += "\n  client 0, in this folder";
        for machine in &self.machines {
            let has_front_end = machine.front_end == Some(FrontEnd::Serving);
            let restart = if has_front_end { ", whose front end restarts" } else { "" };
            text += &format!("\n  client {}, on {}{restart}", machine.client, machine.name);
        }
        let (first, added): (BTreeSet<_>, BTreeSet<_>) =
            self.unlisted.iter().partition(|id| **id < self.first_clients);
        for (ids, origin) in [(first, "from the cluster's start"), (added, "added later")] {
            if !ids.is_empty() {
                text += &format!("\n  {}, {origin}, without a listed machine", name_clients(&ids));
            }
        }
        for space in &self.spaces.open {
            text += &format!("\n  the space {space}, which loses its history");
        }
        for space in &self.spaces.closed {
            text +=
                &format!("\nThe space {space} will keep its key, because this folder lacks it.");
        }
        if !self.without_former_keys.is_empty() {
            text += &format!(
                "\nThis folder lacks earlier keys of {}, so secrets from before those rotations \
                 will not open. If newer saved keys have them, stop here, and fetch those.",
                name_clients(&self.without_former_keys)
            );
        }
        let file = args.keys.display();
        text += &match args.keys.exists() {
            true => format!("\nThe new keys go into {file}."),
            false => format!("\nThere is no file {file}, so the new keys go into a new one."),
        };
        text += &format!(
            "\nA thief may have added a client or a machine. If you do not know one, stop here, \
             and run\n  difato client revoke --dir {} --ssh ID\n\
             Whoever still has ssh to one of these machines gets new keys too.\n\
             Programs on a listed front end keep running. Others stop working until they have the \
             new key and restart.\n\
             If the command is interrupted, the cluster may stop until you run it again from this \
             folder.",
            quote_path(&args.dir)
        );
        Ok(text + &confirming::question(&args.dir)?)
    }

    /// What the command cannot do itself.
    pub(super) fn what_is_left(&self, args: &ReplaceKeysArgs) -> String {
        let (dir, file) = (quote_path(&args.dir), args.keys.display());
        let mut steps = vec![
            format!("Replace all copies of {file}. Only this one has the new keys."),
            "Each colleague gives it to `difato cluster restore-keys`.".to_owned(),
        ];
        let with_login = self.machines.iter().filter(|it| it.user).map(|it| it.name.as_str());
        let with_login = Vec::from_iter(with_login).join(", ");
        if !with_login.is_empty() {
            steps.push(format!(
                "Restart the programs that use a library or `difato lock` on {with_login}."
            ));
        }
        if !self.unlisted.is_empty() {
            steps.push(format!(
                "If you have exported {} by hand, export again, and restart the programs:\n    \
                 difato client export --dir {dir} --id ID --to MACHINE",
                name_clients(&self.unlisted)
            ));
        }
        steps.push(
            "Give each exporter and dashboard the new cluster.toml and keys/operator.key, and \
             restart it."
                .to_owned(),
        );
        steps.push(
            "Change the stored passwords and those of etcd's users, because the old keys still \
             open the earlier backups."
                .to_owned(),
        );
        format!("This is left to you:\n* {}", steps.join("\n* "))
    }
}

/// Each must answer over ssh, and serve.
fn staying_servers(folder: &Folder, args: &ReplaceKeysArgs) -> Result<Vec<ServerAddresses>> {
    let mut servers = folder.cluster.servers.clone();
    if let Some(words) = &args.machines {
        let wanted = change::servers(folder, words)?;
        servers.retain(|server| wanted.iter().any(|it| it.trusted == server.trusted));
    }
    if servers.len() <= folder.cluster.f {
        return Err(bad_input("nothing was changed, because most present servers must stay"));
    }
    let answers = side_by_side(&servers, |server| catalog::read(server, None, Prompts::Allowed));
    for (server, answer) in servers.iter().zip(answers) {
        let name = ssh::name(server);
        answer.map_err(|why| {
            anyhow!(
                "nothing was changed, because {name} does not answer ({why:#}); correct that, or \
                 if it is dead, replace it with --machines"
            )
        })?;
    }
    let operator = Operator::load(&args.dir)?;
    let reports = session::runtime()?.block_on(operator.query_status(STATUS_TIMEOUT));
    // The hosts' new keys need a seal, which such a cluster cannot get (J5).
    if snapshots_differ(&reports) {
        bail!("nothing was changed, because {SNAPSHOTS_DIFFER}; {REMEDY}");
    }
    match steps::trouble(&reports, &servers) {
        Some(why) => bail!(
            "nothing was changed, because the cluster must serve on all its servers, but {why}; \
             correct that, or replace a dead server with --machines; if a colleague has begun a \
             change, only that folder can finish it"
        ),
        None => Ok(servers),
    }
}

/// A client that nobody knows may be a thief's.
fn check_client_keys(folder: &Folder, ids: &BTreeSet<u32>) -> Result<()> {
    let (list, dir) = (own_list(folder)?, folder.paths.dir());
    let lacks = |id: &u32| !folder.has_present_key(&list, *id);
    let lacking = BTreeSet::from_iter(ids.iter().copied().filter(lacks));
    if lacking.is_empty() {
        return Ok(());
    }
    let listed = Machines::load(&folder.paths)?;
    let machines = lacking.iter().filter_map(|id| listed.of_client(*id));
    let machines = String::from_iter(machines.map(|it| format!(", {} on {}", it.client, it.name)));
    Err(bad_input(format!(
        "nothing was changed, because {} lacks the present key of {}{machines}; fetch the newest \
         saved keys; if no colleague knows such a client, revoke it with `difato client revoke \
         --dir {at} --ssh ID`; if only its key is lost, run `difato client rotate --dir {at} --ssh \
         --lose-secrets {}`",
        dir.display(),
        name_clients(&lacking),
        list_clients(&lacking),
        at = quote_path(dir)
    )))
}

fn check_machine(args: &ReplaceKeysArgs, machine: &Machine) -> Result<()> {
    let (name, dir) = (&machine.name, quote_path(&args.dir));
    for (account, _) in machines::accounts(machine) {
        client::installed(name, account).map_err(|why| {
            anyhow!(
                "nothing was changed, because {name} does not answer ({why:#}); correct that, or \
                 if {name} is gone or unknown, run `difato client revoke --dir {dir} --ssh {}`",
                machine.client
            )
        })?;
    }
    Ok(())
}

/// Fails unless each can get a new key while it is in use.
async fn encrypted_spaces(folder: &Folder) -> Result<Spaces> {
    if folder.cluster.application != coordination::NAME {
        return Ok(Spaces::default());
    }
    let service = Coordination::connect(folder.paths.dir(), Some(0))?;
    let spaces = check_spaces(&service, folder).await;
    service.close().await;
    spaces
}

async fn check_spaces(service: &Coordination, folder: &Folder) -> Result<Spaces> {
    let (dir, keys) = (folder.paths.dir(), SpaceKeys::read(&folder.paths)?);
    let mut spaces = Spaces::default();
    // S9: the folder says which spaces are encrypted. It has just caught up with their ids.
    for name in service.spaces().await?.into_iter().map(|info| info.name) {
        let Some(file) = keys.present().find(|file| file.space == name) else {
            // The servers' word leads only to a warning here.
            if let Ok(Some(_)) = service.space_unchecked(&name).key_id().await {
                spaces.closed.push(name);
            }
            continue;
        };
        if file.key.is_none() {
            spaces.closed.push(name);
            continue;
        }
        let checked = service.space_unchecked(&name).check_conversion(file.key.clone()).await;
        capacity::check_copy(dir, &name, checked.context("nothing was changed")?)?;
        spaces.open.push(name);
    }
    Ok(spaces)
}
