//! `difato cluster plan`: the hosts' offers go in, and a signed plan comes out (G2, G9).
//!
//! It checks all that the offers and the operator's folder can show.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cluster_folder::admin::{Admin, plan_path};
use cluster_folder::cluster_text::planned::PlannedSettings;
use cluster_folder::cluster_text::{ClusterText, check_addresses, first_id};
use cluster_folder::files::read_text;
use cluster_folder::plan_file::{Attachment, PlanFile};
use cluster_folder::shell::quote_path;
use cluster_folder::state::backup::Backup;
use cluster_folder::state::loaded::LoadedBackup;
use cluster_folder::{Folder, clients, server_settings, state};
use coordination::level::LEVEL;
use protocol::generation::{Origin, Plan, PlannedServer, SignedPlan, seal};
use shared_registers::cluster::decode;
use shared_registers::crypto::PublicKey;
use shared_registers::limits::MAX_SERVERS;

use super::args::PlanArgs;
use super::newer_keys::NewerKeys;
use super::offer::{Offer, PresentServer};
use super::{capacity, program, replaced, restoring, sealing};
use crate::catch_up::settings;
use crate::commands::generation::description::describe;
use crate::commands::generation::{lost_folder, new_settings};
use crate::error::bad_input;
use crate::health::level::Level;
use crate::local::program_wish::ProgramWish;
use crate::local::settings_wish::SettingsWish;
use crate::remote::{ssh, unit};
use crate::session::Operator;
use crate::{addresses, catch_up, output};

/// How long `cluster plan` waits for a checkpoint. The other steps have this default too.
const PATIENCE: Duration = Duration::from_secs(300);

/// Runs `difato cluster plan`.
pub fn run(args: &PlanArgs) -> Result<()> {
    let read = |path: &Path| Offer::parse(&read_text(path)?, &path.display().to_string());
    let offers = args.offers.iter().map(|path| read(path)).collect::<Result<Vec<_>>>()?;
    let wish = args.program.read()?;
    let saved = args.keys.read()?;
    let read_backup = |file| restoring::load(&args.dir, file, args.before, saved.as_ref());
    let backup = args.backup.as_deref().map(read_backup).transpose()?;
    let restored = backup.as_deref().map(Backup::describe).unwrap_or_default();
    let admin = lost_folder::open(
        &args.dir,
        saved.as_ref(),
        backup.as_deref(),
        args.older_clients,
        catch_up::compare,
    )?;
    Folder::become_owner(&args.dir)?;
    let closed = restoring::closed_spaces(&admin, backup.as_ref())?.describe(admin.paths.dir());
    sealing::check_replaceable(&admin, backup.is_some())?;
    let file = make(&admin, &offers, backup.as_ref(), (&wish, &args.settings))?;
    let newer_keys = NewerKeys::check(&admin, backup.as_ref(), (&offers, &[]), args.older_clients)?;
    if file.needs_seal() && wish.program.is_some() {
        sealing::checkpoint_before_plan(&admin, &file, PATIENCE)?;
    }
    let program = program::keep_file(&admin, &file, &wish)?;
    let description =
        restored + &newer_keys.describe() + &closed + &describe(&file, &admin, &offers);
    let description = description + &program::listening(&admin, &file, &wish, &offers);
    newer_keys.note(&admin, backup.as_ref())?;
    restoring::block_spaces(&admin, backup.as_ref())?;
    let path = plan_path(&admin.paths);
    match PlanFile::read(&path) {
        // Hosts may wait with it already.
        Ok(earlier) if file.needs_seal() && differ_only_in_time(earlier.plan(), file.plan()) => {}
        Ok(earlier) if earlier.new.id() != admin.cluster.id() => {
            admin.lock()?.write_plan(&file)?;
            output::eprint("this replaces an earlier plan; repeat the next step on all hosts");
        }
        _ => admin.lock()?.write_plan(&file)?,
    }
    capacity::note_room(&admin, &PlanFile::read(&path)?, &offers)?;
    let before = args.before.map(|number| format!(" --before {number}")).unwrap_or_default();
    let keys = saved.map(|it| format!(" --keys {}", quote_path(&it.path))).unwrap_or_default();
    let mut files = path.display().to_string();
    let mut guest = String::new();
    if let Some(program) = program {
        files += &format!(" and {}", admin.paths.program(program.digest).display());
        guest = format!(" --guest {}", program.digest);
    }
    let step = match backup {
        Some(backup) => {
            files += &format!(" and {}", admin.lock()?.write_plan_backup(&backup)?.display());
            let has_old_hosts = present_servers(&offers).next().is_some();
            let flag = if args.older_clients && has_old_hosts { " --older-clients" } else { "" };
            format!("difato restore plan.backup --dir {} --plan plan.toml{flag}", unit::DIR)
        }
        None => "difato server switch plan.toml".to_owned(),
    };
    output::print(&format!(
        "{description}\nCopy {files} to each host, and nowhere else. Run there:\n  \
         {step}{before}{guest}\nWhen all hosts are ready, run here:\n  difato cluster seal --dir {}{keys}",
        quote_path(&args.dir)
    ))
}

fn differ_only_in_time(one: &Plan, other: &Plan) -> bool {
    *one == Plan { time: one.time, ..other.clone() }
}

pub(super) fn check_count(n: usize) -> Result<()> {
    if n % 2 == 1 && n <= MAX_SERVERS {
        return Ok(());
    }
    Err(bad_input(format!("a cluster needs an odd number of servers up to {MAX_SERVERS}, not {n}")))
}

/// Signs a plan for these hosts, by id.
pub(super) fn make(
    admin: &Admin,
    offers: &[Offer],
    backup: Option<&LoadedBackup>,
    (wish, settings_wish): (&ProgramWish, &SettingsWish),
) -> Result<PlanFile> {
    let facts = backup.map(|loaded| &loaded.facts);
    let backup = backup.map(|loaded| &**loaded);
    check_offers(admin, offers)?;
    let staying = if backup.is_some() { Vec::new() } else { staying(admin, offers)? };
    let (origin, mut settings) = match backup {
        Some(backup) => (Origin::Backup(backup.digest()), settings_of(admin, backup)?),
        None => (origin(admin, offers, &staying)?, admin.settings()?),
    };
    let next_program = match backup {
        Some(backup) => program::restored(admin, backup, wish)?,
        None if origin == Origin::Nothing => program::first(admin, wish)?,
        None => {
            program::check_agreement(admin, offers)?;
            wish.digest().or(program::present(admin, offers))
        }
    };
    next_program.map_or(Ok(()), |digest| settings.set_program(digest))?;
    let planned = settings_wish.applied_to(&settings.cluster()?)?;
    if planned != PlannedSettings::of(&admin.cluster) {
        check_taking_settings(&staying)?;
    }
    settings.set_planned(planned)?;
    let list = clients::signed_list(&admin.paths)?;
    let newest = present_servers(offers).map(|it| it.client_list).max().unwrap_or(0);
    // A restore has its own check, which the operator can overrule.
    if newest > list.version && backup.is_none() {
        return Err(bad_input(
            "a host has a newer client list than this folder; run `difato client apply` here with \
             the newest keys/clients.key",
        ));
    }
    let stays = |offer: &Offer| staying.iter().any(|(it, _)| it.key == offer.key);
    let server_settings = match offers.iter().all(stays) {
        true => None,
        false => new_settings::choose(admin, offers, backup)?,
    };
    // No new server could start with a damaged line.
    if settings.first_settings()?.is_some() && origin == Origin::Nothing {
        capacity::choose(&mut settings, offers, server_settings.is_some())?;
    }
    let attachment = Attachment {
        stays: offers.iter().map(stays).collect(),
        state_bytes: present_servers(offers).map(|it| it.state_bytes).max().unwrap_or(0),
        publics: publics(admin, offers, backup, &list.first_signer)?,
        clients: list.text,
        settings: decode(settings.as_bytes()).map_err(bad_input)?,
        always_sync_first: server_settings::always_syncs_first(&admin.paths),
        server_settings,
    };
    let server = |Offer { key, trusted, payload, .. }: &Offer| PlannedServer {
        trusted: trusted.clone(),
        payload: payload.clone(),
        key: *key,
    };
    let (base, servers) = (settings.cluster()?.id().0, offers.iter().map(server).collect());
    // Y9: with the other digest, a new host of 0.7.0 would not allow marked records for these two.
    let digest = if matches!(settings.cluster()?.application.as_str(), "log" | "kv") {
        attachment.digest_with_one_sync()
    } else {
        attachment.digest()
    };
    let plan = Plan { base, origin, time: state::now(), servers, attachment: digest };
    backup.iter().try_for_each(|backup| backup.check_clock(plan.time))?;
    let file = PlanFile::new(plan.sign(&admin.key), attachment);
    let file = file.map_err(|why| bad_input(format!("cannot make a plan: {why}")))?;
    program::check_hosts(admin, &file, wish, offers)?;
    check_levels(admin, &file, offers)?;
    if !file.needs_seal() {
        replaced::check_stopped(admin, &file)?;
    }
    addresses::warnings(&file.new.servers).iter().for_each(|warning| output::eprint(warning));
    capacity::warn(admin, &file, offers, facts)?;
    Ok(file)
}

fn present_servers(offers: &[Offer]) -> impl Iterator<Item = &PresentServer> {
    offers.iter().flat_map(|offer| &offer.server)
}

/// A host whose server goes on.
type Staying<'a> = (&'a Offer, &'a PresentServer);

/// The hosts with a server of the present generation. One that has moved to other addresses, and no
/// longer answers at its old ones, joins as a new one.
fn staying<'a>(admin: &Admin, offers: &'a [Offer]) -> Result<Vec<Staying<'a>>> {
    let (cluster, mut all) = (&admin.cluster, Vec::new());
    let present = offers.iter().filter_map(|offer| Some((offer, offer.server.as_ref()?)));
    for (offer, server) in present.filter(|(_, it)| it.cluster_id == cluster.id().0) {
        let ((id, old), new) = (cluster.server(server.id)?, offer.addresses(server.id)?);
        let reports = || sealing::query(&Operator::of_client_0(cluster, &admin.client_0)?);
        if (old.trusted, old.payload) == (new.trusted, new.payload)
            || reports()?[id.index()].is_ok()
        {
            all.push((offer, server));
        }
    }
    Ok(all)
}

fn check_offers(admin: &Admin, offers: &[Offer]) -> Result<()> {
    check_count(offers.len())?;
    let (mut servers, mut keys) = (Vec::new(), BTreeSet::new());
    for (id, offer) in (0..).zip(offers) {
        let server = offer.addresses(id)?;
        let (name, first) = (ssh::name(&server), first_id(&admin.cluster));
        if !keys.insert(offer.key) {
            return Err(bad_input(format!("the host of {name} is named twice")));
        }
        if offer.server.as_ref().is_some_and(|it| it.first_cluster_id != first) {
            return Err(bad_input(format!(
                "the host of {name} has a server of another cluster; stop it, and move its folder \
                 away"
            )));
        }
        servers.push(server);
    }
    check_addresses(&servers)
}

fn origin(admin: &Admin, offers: &[Offer], staying: &[Staying<'_>]) -> Result<Origin> {
    let cluster = &admin.cluster;
    if admin.has_never_run() && present_servers(offers).next().is_none() {
        return Ok(Origin::Nothing);
    }
    check_staying(admin, staying)?;
    if cluster.limits.max_payload_bytes < seal::BYTES {
        let least = seal::BYTES;
        return Err(bad_input(format!("a seal needs max_payload_bytes of at least {least}")));
    }
    let own = SignedPlan::of(cluster)?.filter(|signed| signed.plan.id() == cluster.id());
    Ok(own.map_or(Origin::Seal { earlier: Vec::new() }, |signed| signed.plan.as_origin()))
}

/// G2: `f + 1` servers stay, so that a correct guest has the state and clients find it.
fn check_staying(folder: &Folder, staying: &[Staying<'_>]) -> Result<()> {
    let (cluster, mut ids) = (&folder.cluster, BTreeSet::new());
    for (offer, server) in staying {
        let (old, new) = (cluster.server(server.id)?.1, offer.addresses(server.id)?);
        let named = offer.settings.as_ref().and_then(|theirs| settings::difference(folder, theirs));
        let why = if (old.trusted, old.payload) != (new.trusted, new.payload) {
            "has other addresses than in this folder; name it as before, or stop it first \
             to move it"
        } else if !server.keys_expire {
            "has the keys of an earlier release; stop it, and run `difato migrate` on its folder"
        } else if !server.has_settings_of(cluster) {
            named.as_deref().unwrap_or(
                "has other settings than this folder; make the copies of cluster.toml agree",
            )
        } else {
            ids.insert(server.id);
            continue;
        };
        return Err(bad_input(format!("{} {why}", ssh::name(&old))));
    }
    if ids.len() > cluster.f {
        return Ok(());
    }
    Err(bad_input(format!(
        "at least {} of the {} present servers must stay, but the plan has {} that still have \
         their files; make the change in several steps, or restore a backup with --backup",
        cluster.f + 1,
        cluster.n(),
        ids.len()
    )))
}

/// G11: a host that kept its own settings would differ from the others after the seal.
fn check_taking_settings(staying: &[Staying<'_>]) -> Result<()> {
    match staying.iter().find(|(offer, _)| !offer.takes_settings) {
        None => Ok(()),
        Some((offer, server)) => Err(bad_input(format!(
            "{} has an earlier release, which cannot change these settings; upgrade it first, as \
             in docs/tasks/upgrading.md",
            ssh::name(&offer.addresses(server.id)?)
        ))),
    }
}

/// The guest of a host that does not know the cluster's level would refuse to start, and after a
/// seal that would be too late.
fn check_levels(admin: &Admin, file: &PlanFile, offers: &[Offer]) -> Result<()> {
    let hosts = file.new.servers.iter().zip(offers).filter(|(_, offer)| offer.level < LEVEL);
    let Some((server, oldest)) = hosts.min_by_key(|(_, offer)| offer.level) else { return Ok(()) };
    let mut level = file.first_settings().map_or(0, |first| u64::from(first.level));
    if file.needs_seal() {
        let reports = sealing::query(&Operator::of_client_0(&file.old, &admin.client_0)?)?;
        level = Level::of(&reports).map_or(level, |now| now.level);
    }
    if level <= oldest.level.into() {
        return Ok(());
    }
    Err(bad_input(format!(
        "{} has an earlier release, which does not know the cluster's level {level}; install this \
         release there",
        ssh::name(server)
    )))
}

fn settings_of(admin: &Admin, backup: &Backup) -> Result<ClusterText> {
    let mut settings = backup.settings().clone();
    settings.take_trusted_lines(&ClusterText::load(&admin.paths)?)?;
    settings.keep_planned(&admin.cluster)?;
    Ok(settings)
}

/// The public keys of the first clients, on which all sources must agree.
fn publics(
    admin: &Admin,
    offers: &[Offer],
    backup: Option<&Backup>,
    client_0: &PublicKey,
) -> Result<Vec<PublicKey>> {
    let mut all = Vec::from_iter(present_servers(offers).map(|server| server.publics.clone()));
    all.extend(clients::first_publics(&admin.paths, &admin.cluster));
    all.extend(admin.saved_publics.clone());
    all.extend(backup.and_then(Backup::publics));
    all.retain(|publics| !publics.is_empty());
    all.dedup();
    match &all[..] {
        [only] if only.len() == admin.cluster.clients as usize && only[0] == *client_0 => {
            clients::check_first_publics(admin, only).map(|()| only.clone())
        }
        [] => Err(bad_input(
            "the clients' public keys are missing; put any keys/guest-I.key of this cluster into \
             this folder",
        )),
        _ => Err(bad_input(
            "the hosts and this folder have different public keys of the clients; check that all \
             key files are of this cluster",
        )),
    }
}
