//! `difato etcd`: serves the etcd v3 API until SIGINT or SIGTERM.
//!
//! | module | purpose |
//! |---|---|
//! | `flags` | the table of etcd's flags |
//! | [`args`], `command_line`, `yaml` | read the command line and etcd's configuration file |
//! | `sources` | picks one value from flags, file and variables |
//! | `settings` | checks the values |
//! | `logging` | the level of the log, and which calls are slow |
//! | `wanted_space` | compares them with the space |
//! | `access`, `admission` | whom the front end serves, and whether the space admits the front end |
//! | `users_note` | remembers for a restore that the space had users |
//! | `check_access`, `units` | find the front ends that an upgrade would keep from starting |
//! | [`import`], `export`, `reset_root`, `takeover` | the subcommands |

mod access;
mod admission;
pub mod args;
mod check_access;
mod command_line;
mod export;
mod flags;
pub mod import;
mod limits;
mod logging;
mod reset_root;
mod settings;
mod sources;
mod takeover;
mod units;
mod users_note;
mod wanted_space;
mod yaml;

use std::env;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use client::admin::name_liars;
use client::generation::SignedPlan;
use cluster_folder::served_space;
use cluster_tools::error::bad_input;
use cluster_tools::machines::ready_line;
use cluster_tools::session::Interrupt;
use cluster_tools::{outages, output};
use coordination_client::admin::ETCD_SPACE;
use coordination_client::{Config, Coordination};
use coordination_etcd::{Address, Options, Ports, Server, Tls};
use guard::sandbox::machine_memory;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::json;
use shared_registers::cluster::{Cluster, Paths};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::etcd::args::{EtcdArgs, Subcommands};
use crate::etcd::limits::RELOAD_INTERVAL;
use crate::etcd::settings::Settings;
use crate::etcd::sources::Sources;
use crate::etcd::users_note::UsersNote;

/// How often to check for servers that lie.
const LIARS_INTERVAL: Duration = Duration::from_secs(1);

/// The id of the oldest generation that the cluster continues. As in etcd, the reported cluster id
/// stays when the servers change, and changes with a restore.
fn history_id(cluster: &Cluster) -> Result<Vec<u8>> {
    let own = SignedPlan::of(cluster)?.filter(|signed| signed.plan.id() == cluster.id());
    let oldest = own.and_then(|signed| signed.plan.continues().pop());
    Ok(oldest.unwrap_or(cluster.id()).0.to_vec())
}

/// The commands that run on etcd's machines have no folder.
fn space_of(args: &EtcdArgs) -> Result<String> {
    match (&args.space, &args.target.dir) {
        (Some(space), _) => Ok(space.clone()),
        (None, Some(dir)) => served_space::load(&Paths::new(dir)),
        (None, None) => Ok(ETCD_SPACE.to_owned()),
    }
}

pub(super) async fn run(args: &EtcdArgs) -> Result<()> {
    if let Some(command) = &args.command {
        return run_subcommand(args, command).await;
    }
    let mut hangup = signal(SignalKind::hangup()).context("cannot listen for signals")?;
    let sources = Sources::read(&args.flags.0, env::vars_os())?;
    let mut settings = Settings::new(&sources)?;
    settings.front.slow_call =
        logging::start(&sources, settings.front.slow_call, &mut settings.notes);
    let dir = args.target.dir()?;
    cluster_tools::fit::fit_if_due(&dir).await;
    let mut config = Config::load(&dir, args.target.client)?;
    let space = &space_of(args)?;
    let cluster = Cluster::load(&Paths::new(&dir))?;
    let history = history_id(&cluster)?;
    let mut users_note = UsersNote::new(&dir, space, &history, args.require_auth);
    access::apply(args, env::var_os(access::ALLOW_ANYONE).as_deref(), &mut settings)?;
    users_note.apply(&mut settings)?;
    let assumes_users = users_note.assume_users(&cluster, &mut settings);
    settings.front.memory_budget = args.memory_budget.unwrap_or_else(|| machine_memory() / 2);
    settings.front.etcd_version = args.etcd_version.unwrap_or_default();
    settings.ports.allows_plain_http = args.allow_plain_http;
    allow_all_files();
    let ports = open_ports(&mut settings)?;
    let (urls, metrics_urls) = (texts(ports.addresses()), texts(ports.monitoring_addresses()));
    let tls = ports.tls();
    let options =
        Options { space: space.clone(), cluster_id: history, warn: output::eprint_nonblocking };
    config.transport = config.transport.with_full_window();
    let mut interrupt = Interrupt::new()?;
    let start = async {
        takeover::await_release(&dir, args.target.client, space).await?;
        let server = Server::start(config, ports, options, settings.front.clone())?;
        let has_auth = admission::check_space(&server, &dir, space).await?;
        anyhow::Ok((server, has_auth))
    };
    let (server, has_auth) = tokio::select! {
        started = start => started?,
        () = interrupt.wait() => return Ok(()),
    };
    let client = server.coordination().client_id();
    if args.require_auth && !server.coordination().space_unchecked(space).is_encrypted()? {
        server.stop().await;
        return Err(bad_input(format!(
            "--require-auth needs an encrypted space; first run `difato space encrypt {space} \
             --client 0`"
        )));
    }
    if has_auth == Some(false) && assumes_users {
        server.stop().await;
        return Err(access::refusal_after_restore(space));
    }
    if has_auth == Some(false)
        && let Some(address) = access::open_address(&settings)
    {
        server.stop().await;
        return Err(access::refusal(address, space));
    }
    settings.notes.iter().for_each(|note| output::eprint_nonblocking(note));
    let line = ready_line::format(space, client, &urls);
    let mut summary = json!({"urls": urls, "space": space, "client": client});
    if !metrics_urls.is_empty() {
        summary["metrics_urls"] = metrics_urls.into();
    }
    output::print_nonblocking(&if args.target.json { summary.to_string() } else { line.clone() });
    if let Err(why) = guard::notify_systemd(&line) {
        output::eprint_nonblocking(&format!("cannot tell systemd that it is ready: {why}"));
    }
    let advise = async {
        if has_auth.is_none() {
            admission::catch_up(&server, &dir, space).await;
        }
        let advice = settings.space.advice(&server.coordination().space_unchecked(space)).await;
        advice.iter().for_each(|line| output::eprint_nonblocking(line));
        pending().await
    };
    tokio::select! {
        () = advise => {}
        () = users_note.follow(&server) => {}
        () = reload_certificates(tls, &mut hangup) => {}
        () = outages::report_with(async || server.coordination().reach().await.ok(), &dir) => {}
        () = report_liars(server.coordination()) => {}
        () = interrupt.wait() => {}
    }
    let stop = async {
        users_note.finish(&server).await;
        server.stop().await;
    };
    tokio::select! {
        () = stop => {}
        () = interrupt.wait() => {}
    }
    Ok(())
}

/// Raises `ulimit -n` to its hard limit. If that fails, the front end takes fewer connections.
fn allow_all_files() {
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
}

async fn run_subcommand(args: &EtcdArgs, command: &Subcommands) -> Result<()> {
    let flag = args.flags.0.first().map(|(flag, _)| flag.name);
    let flag = flag.or(args.require_auth.then_some("require-auth"));
    let flag = flag.or(args.allow_anyone.then_some("allow-anyone"));
    let flag = flag.or(args.allow_plain_http.then_some("allow-plain-http"));
    let flag = flag.or(args.memory_budget.map(|_| "memory-budget"));
    let flag = flag.or(args.etcd_version.map(|_| "etcd-version"));
    let refuse =
        |what: &str, flag| Err(bad_input(format!("{what} takes no --{flag}; leave it out")));
    match (command, flag) {
        (Subcommands::Moving(_), Some(flag)) => refuse("an import", flag),
        (Subcommands::ResetRoot { .. }, Some(flag)) => refuse("reset-root", flag),
        (_, Some(flag)) => refuse("this command", flag),
        (Subcommands::Machines(command), None) => {
            takeover::run(&args.target, &space_of(args)?, command)
        }
        (Subcommands::Export(export), None) => export::run(&args.target, &space_of(args)?, export),
        (Subcommands::Moving(import::EtcdCommand::Import(import)), None) => {
            import::run(&args.target, &space_of(args)?, import).await
        }
        (Subcommands::ResetRoot { enable_auth }, None) => {
            reset_root::run(&args.target, &space_of(args)?, *enable_auth).await
        }
        (Subcommands::CheckAccess { settings }, None) => {
            check_access::run(settings.as_deref(), args.target.json).await
        }
    }
}

/// Prints a line whenever a further server sends what no correct one does. Never returns.
async fn report_liars(service: &Coordination) {
    let mut reported = 0;
    loop {
        sleep(LIARS_INTERVAL).await;
        let ignored = service.ignored().await.unwrap_or_default();
        let liars = ignored.iter().filter(|server| server.is_suspicious()).count();
        if let Some(text) = name_liars(&ignored).filter(|_| liars > reported) {
            output::eprint_nonblocking(&text);
            reported = liars;
        }
    }
}

/// Follows the files for TLS, and reads them at once at SIGHUP. Never returns.
async fn reload_certificates(tls: Option<Arc<Tls>>, hangup: &mut Signal) {
    let Some(tls) = tls else { return pending().await };
    loop {
        let asked = timeout(RELOAD_INTERVAL, hangup.recv()).await.is_ok();
        let tls = tls.clone();
        for line in spawn_blocking(move || tls.reload(asked)).await.unwrap_or_default() {
            output::eprint_nonblocking(&line);
        }
    }
}

/// Adds its warnings to the notes of the settings.
fn open_ports(settings: &mut Settings) -> Result<Ports> {
    let ports = Ports::open(&settings.ports, settings.tls.as_ref());
    let ports = ports.map_err(|why| bad_input(why.to_string()))?;
    settings.notes.extend_from_slice(ports.warnings());
    if ports.has_public_plain_port() {
        let warning = "a port beyond loopback has no TLS, so whoever can listen on that network \
                       sees keys, values and passwords, and can change them";
        settings.notes.push(warning.into());
    }
    Ok(ports)
}

fn texts(addresses: &[Address]) -> Vec<String> {
    addresses.iter().map(ToString::to_string).collect()
}
