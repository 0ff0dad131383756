//! `difato restore`: a backup goes in, and the folder of a new cluster with its state comes out.
//!
//! The whole backup is verified first. The keys come from the saved keys or the old folder, and
//! stay the same: every MAC and signature covers the cluster id, so nothing from the old cluster is
//! valid in the new one.

use std::net::SocketAddr;

use anyhow::{Result, anyhow};
use cluster_folder::admin::Admin;
use cluster_folder::clients::KeyFiles;
use cluster_folder::cluster_text::ClusterText;
use cluster_folder::revived_keys::has_replaced_a_key;
use cluster_folder::saved_keys::{SavedKeys, USUAL_NAME};
use cluster_folder::shell::quote_path;
use cluster_folder::state::archive::{DAMAGED, GuestKind};
use cluster_folder::state::backup::Backup;
use cluster_folder::state::closed_spaces::ClosedSpaces;
use cluster_folder::state::loaded::StateFacts;
use cluster_folder::state::restore::{check_clock, create, missing_keys};
use cluster_folder::state::{date, decoding, now};
use cluster_folder::{Folder, new_folder};
use coordination::KeyId;
use coordination::first_settings::ClusterOrigin;
use coordination::level::LEVEL;
use serde_json::json;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::crypto::ClusterId;

use super::finish_despite_signals;
use crate::commands::backup::args::RestoreArgs;
use crate::error::bad_input;
use crate::health::level::finish_command;
use crate::health::operator_folder::warn_if_readable;
use crate::health::revived_keys;
use crate::local::guest::{runs_here, try_for_others, try_here};
use crate::local::program_wish::ProgramWish;
use crate::remote::{machines, next_steps, unit};
use crate::{addresses, output};

pub(super) fn restore(args: &RestoreArgs) -> Result<()> {
    new_folder::check_unused(&args.dir)?;
    let refused = |why: &str| bad_input(format!("cannot restore {}: {why}", args.file.display()));
    let wish = ProgramWish::read(args.guest.as_deref(), args.replay)?;
    let saved = args.keys.as_deref().map(SavedKeys::read_for_restore).transpose()?;
    args.keys.as_deref().into_iter().for_each(warn_if_readable);
    let mut backup = Backup::read_for(&args.dir, &args.file, args.before)?;
    if let Some(saved) = &saved {
        saved.check_cluster(&backup.settings().cluster()?, &args.file)?;
        if would_revive_keys(&backup, saved) {
            return Err(refused(
                "it has a newer client list than the saved keys, so revoked or stolen keys would \
                 work again; give the newest saved keys, or restore with new keys and \
                 --older-clients, as in docs/tasks/restore.md",
            ));
        }
        for id in backup.clients_without_key(saved) {
            output::eprint(&format!("neither file has the newest key of client {id}"));
        }
    }
    backup.complete(saved.as_ref(), saved.as_ref().and_then(SavedKeys::old_folder))?;
    saved.iter().try_for_each(|saved| backup.archive.config.keep_planned(&saved.cluster))?;
    if let Some(digest) = wish.for_restore(&backup)? {
        let lacking = format!(
            "it needs the program {}; give --guest with programs/{digest} from the operator's \
             folder, or with your saved copy",
            digest.short()
        );
        wish.program.as_ref().ok_or_else(|| refused(&lacking))?;
        backup.archive.config.set_program(digest)?;
    }
    let time = now();
    check_clock(&backup.archive, time).map_err(|why| refused(&why))?;
    let cluster = reconfigure(&mut backup.archive.config, args)?;
    match &wish.program {
        Some(program) if runs_here(&cluster) => try_here(program, backup.trial())?,
        Some(program) => _ = try_for_others(program, backup.trial())?,
        None => {}
    }
    let archive = &mut backup.archive;
    let StateFacts { clock, encrypted, .. } = archive.load(time)?;
    let restored = decoding::restored(&archive.snapshot, &cluster, clock)?;
    archive.snapshot = restored.map_err(|_| refused(DAMAGED))?;
    archive.header.guests = args.guests.map_or(archive.header.guests, GuestKind::from);
    finish_despite_signals()?;
    if let Err(why) = archive.check_files() {
        output::eprint(&why.to_string());
    }
    create(&args.dir, &cluster, (archive, &encrypted), time, saved.as_ref())?;
    if let Some(program) = &wish.program {
        Folder::lock_host(&args.dir)?.store_program(program)?;
    }
    if addresses::span_machines(&cluster.servers) {
        Folder::lock(&args.dir)?.begin_backups()?;
    }
    let closed = ClosedSpaces::find(&Paths::new(&args.dir), &encrypted)?;
    addresses::warnings(&cluster.servers).iter().for_each(|warning| output::eprint(warning));
    output::print(&summary(args, &cluster, &backup, &encrypted, &closed))?;
    revived_keys::remind(&args.dir);
    let advice = machines::after_restore(&args.dir).filter(|_| !args.json);
    advice.map_or(Ok(()), |text| output::print(&text))
}

/// The new folder gets the newer of the two signed client lists, and a backup may have none.
fn would_revive_keys(backup: &Backup, saved: &SavedKeys) -> bool {
    let lists = backup.signed_list().into_iter().chain(saved.signed_list());
    let newest = lists.max_by_key(|list| list.roster.version);
    let own = newest.map(|list| list.directory(&saved.cluster)).unwrap_or_default();
    backup.has_lost_clients(saved) || has_replaced_a_key(&backup.clients(), &own, &saved.cluster)
}

/// Sets a new cluster id, and what the flags give.
fn reconfigure(config: &mut ClusterText, args: &RestoreArgs) -> Result<Cluster> {
    let mut servers = config.cluster()?.servers;
    let n = servers.len();
    let given = |flag: &str, list: &Option<Vec<SocketAddr>>, index: usize| match list {
        Some(list) if list.len() != n => {
            Err(bad_input(format!("--{flag} needs {n} addresses, not {}", list.len())))
        }
        _ => Ok(list.as_ref().map(|list| list[index])),
    };
    for (index, server) in servers.iter_mut().enumerate() {
        server.trusted = given("trusted", &args.trusted, index)?.unwrap_or(server.trusted);
        server.payload = given("payload", &args.payload, index)?.unwrap_or(server.payload);
    }
    config.set_addresses(&servers)?;
    args.ring_bytes.map(|bytes| config.set_ring_bytes(bytes)).transpose()?;
    let mut id = [0; 32];
    getrandom::fill(&mut id).map_err(|error| anyhow!("cannot get random bytes: {error}"))?;
    // A backup without a snapshot is replayed on the first state, which the marks select.
    config.set_id(ClusterOrigin::of(config.cluster()?.id()).pass_on(ClusterId(id)))?;
    config.first_settings()?;
    config.cluster()
}

fn summary(
    args: &RestoreArgs,
    cluster: &Cluster,
    backup: &Backup,
    encrypted: &[(String, KeyId)],
    closed: &ClosedSpaces,
) -> String {
    let Backup { archive, dropped, .. } = backup;
    let (header, order) = (&archive.header, archive.snapshot.delivered().0);
    let (at, id, taken) = (args.dir.display(), hex::encode(cluster.id().0), date(header.taken_us));
    let missing = missing_keys(&Paths::new(&args.dir), cluster);
    if args.json {
        let result = json!({
            "dir": at.to_string(), "cluster_id": id, "order": order, "taken": taken,
            "may_be_stale": header.may_be_stale, "guests": header.guests, "missing_keys": missing,
            "dropped": dropped, "encrypted_spaces": Vec::from_iter(encrypted.iter().map(|it| &it.0)),
            "spaces_without_key": closed.without_key,
        });
        return result.to_string();
    }
    let mut text = format!(
        "Restored all requests up to number {order} in {at}, from the backup of {taken}.\n\
         The new cluster id is {id}.\n"
    );
    text += &backup.describe_dropped();
    if header.may_be_stale {
        text += "The backup was made with --allow-stale, and may lack earlier answered requests.\n";
    }
    text += &closed.describe(&args.dir);
    if !cluster.plan().is_empty() && !missing.is_empty() {
        return text + &with_new_keys(args, &missing);
    }
    if args.keys.is_none() && header.keys.is_empty() {
        text += "This folder has no keys, because the backup has none. Remove it, and restore again \
             with --keys,\nwhich names the saved keys or the old cluster folder. Or supply the \
             keys by hand, as follows.\n";
    }
    text += "Next:\n  Stop the old cluster, and give every client the new cluster.toml.\n";
    let is_vm = matches!(header.guests, GuestKind::Vm);
    if !missing.is_empty() {
        let what = match is_vm {
            true => "Give each machine its old folder keys/".to_owned(),
            false => format!("Put the old key files into {at}/keys"),
        };
        text += &format!("  {what}. The new folder lacks {}.\n", missing.join(", "));
    }
    // The backup does not know of later changes.
    let place = if is_vm { "on each host" } else { "in the new folder" };
    text += &format!(
        "  If clients were ever changed, run `difato client apply` {place}, with the newest \
         keys/clients.key.\n"
    );
    let text = if is_vm {
        text + "  Copy cluster.toml, server.toml, registers/I and snapshots/I.disk to each host I, \
                and start it."
    } else if addresses::span_machines(&cluster.servers) {
        let steps = next_steps::export_servers(&args.dir, cluster);
        format!("{text}  On each machine, move the old {} away.\n{steps}", unit::DIR)
    } else {
        format!("{text}  difato cluster up {}", quote_path(&args.dir))
    };
    if began_at_present_level(&archive.config, cluster) {
        return text;
    }
    format!(
        "{}\n  Once the servers run, finish the upgrade of the restored state:\n  {}",
        text.trim_end(),
        finish_command(&args.dir)
    )
}

/// If not, the backup may be from before the end of an upgrade.
fn began_at_present_level(config: &ClusterText, cluster: &Cluster) -> bool {
    let first_level = config.first_settings().ok().flatten().map(|first| first.level);
    ClusterOrigin::of(cluster.id()).shares_keys()
        && (cluster.application != coordination::NAME || first_level == Some(LEVEL))
}

/// The way out for a cluster whose servers have made their own keys.
fn with_new_keys(args: &RestoreArgs, missing: &[String]) -> String {
    let missing = missing.join(", ");
    let (at, file) = (quote_path(&args.dir), quote_path(&args.file));
    let before = args.before.map(|number| format!(" --before {number}")).unwrap_or_default();
    let keys = args.keys.as_deref().filter(|path| path.is_file());
    let keys = keys.map_or(USUAL_NAME.to_owned(), quote_path);
    let guest = args.guest.as_deref().map(|path| format!(" --guest {}", quote_path(path)));
    let guest = guest.unwrap_or_default() + if args.replay { " --replay" } else { "" };
    let change = format!("difato cluster restore {file} --dir {at}{before}{guest}");
    let ways = if Admin::open(&args.dir, None).is_ok() {
        format!(":\n  {change}")
    } else {
        format!(
            ", with the file of `cluster save-keys`:\n  \
             {change} --keys {keys}\n\
             If you have saved an archive of the folder keys/ instead:\n  \
             tar -xzf all-keys.tar.gz -C {at} --skip-old-files && {change}"
        )
    };
    format!(
        "This folder lacks {missing}.\n\
         So it cannot start by itself: the servers' keys never left their hosts.\n\
         Stop the old cluster. Then restore with new keys{ways}\n\
         For other machines add --machines, and for machines without difato add --package."
    )
}
