//! `difato etcd take-over` and `difato etcd hand-back` (O1 to O15).
//!
//! | module | purpose |
//! |---|---|
//! | `order`, `record` | the order of the steps, and the record that says how far they are |
//! | `operator`, `space` | what each step does from the operator's machine |
//! | `checks`, `plan`, `report` | the checks across machines, and the texts before and after |
//! | `link`, `wire`, `agent`, `types` | carry steps to etcd's machines |
//! | `lock`, `deadline`, `settler`, `question` | how a machine serves a run, and does without one |
//! | `member`, `kubeadm` | find, stop and start etcd and the front end on one machine |
//! | `data` | pauses writes, and copies and compares the data |

mod agent;
pub(super) mod args;
mod checks;
mod data;
mod deadline;
mod kubeadm;
mod link;
mod lock;
mod member;
mod operator;
mod order;
mod plan;
mod question;
mod record;
mod report;
mod settler;
mod space;
mod types;
mod wire;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::panic::resume_unwind;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Error, Result, bail};
use cluster_folder::Folder;
use cluster_folder::machines::Machines;
use cluster_folder::shell::{quote, quote_path};
use cluster_tools::error::bad_input;
use cluster_tools::{catch_up, operator_folder, output};
use coordination_client::Coordination;
use coordination_client::admin::ETCD_SPACE;
use serde_json::json;
use shared_registers::cluster::{Cluster, Paths};
use tokio::runtime::{Handle, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use self::agent::{Claim, Step};
use self::args::Command;
use self::link::Link;
use self::operator::{Options, RealWorld};
use self::order::Direction;
use self::record::Stored;
use self::space::Destination;
use self::types::FRONT_END_DIR;
use crate::UNREACHED_CLOSE;
use crate::args::Target;

/// The exit code if it takes another run. It is `EX_TEMPFAIL` of `sysexits.h`.
const UNFINISHED: u8 = 75;
/// How soon a front end that is held notices its release.
const RELEASE_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn run(target: &Target, space: &str, command: &Command) -> Result<()> {
    // The steps block and use runtimes of their own, so they need a thread without one.
    let ended = thread::scope(|scope| scope.spawn(|| dispatch(target, space, command)).join());
    ended.unwrap_or_else(|panic| resume_unwind(panic))
}

fn dispatch(target: &Target, space: &str, command: &Command) -> Result<()> {
    let (direction, named, package, asked) = match command {
        Command::MemberSteps => return agent::run(),
        Command::Settle(it) => return settler::settle_now(it.serve),
        Command::SettleWhenSilent => return settler::settle_when_silent(),
        Command::MemberQuestion { question } => return question::answer(question),
        Command::CheckMachine { flags } => return member::check_machine(flags),
        Command::CopyCertificates => return member::copy_certificates(),
        Command::RenewKubeadmCertificates => return kubeadm::renew_certificates(),
        Command::TakeOver(it) => {
            (Direction::TakeOver, &it.machines, it.package.clone(), &it.common)
        }
        Command::HandBack(it) => (Direction::HandBack, &it.machines, None, &it.common),
    };
    let dir = target.dir()?;
    let _only_run = exclude_other_runs(&dir)?;
    if !Folder::is_operators(&Paths::new(&dir)) {
        let at = dir.display();
        return Err(bad_input(format!("{at} is not the operator's folder; name that with --dir")));
    }
    // Whatever this finds, an unfinished run must get to its end. A new one compares again.
    catch_up::try_compare(&dir);
    let machines = match named.is_empty() {
        true => find_machines(&dir, space)?,
        false => checks::machines(named)?,
    };
    let options = Options {
        direction,
        machines,
        package,
        yes: asked.yes,
        pause_deadline: asked.pause_deadline,
        quota_raised: matches!(command, Command::HandBack(it) if it.quota_raised),
        allows_plain_http: matches!(command, Command::TakeOver(it) if it.allow_plain_http),
        json: target.json,
        claim: Claim {
            token: getrandom::u64().context("cannot get random numbers")?.max(1),
            identity: data::Identity::from_variables()?,
        },
    };
    let runtime = Runtime::new().context("cannot start the runtime")?;
    let cluster = connect(runtime.handle(), &dir, space)?;
    let result = carry_out(&options, &cluster);
    let service = cluster.space.coordination();
    let _ = runtime.block_on(async { timeout(UNREACHED_CLOSE, service.close()).await });
    // A thread may still wait for the answer to the question.
    runtime.shutdown_background();
    result
}

fn cluster_id(dir: &Path) -> Result<Vec<u8>> {
    super::history_id(&Cluster::load(&Paths::new(dir))?)
}

/// Runs for different etcd clusters share no machine, but they could share a space.
fn exclude_other_runs(dir: &Path) -> Result<UnixDatagram> {
    let cluster = BuildHasherDefault::<DefaultHasher>::default().hash_one(cluster_id(dir)?);
    let name = SocketAddr::from_abstract_name(format!("difato-take-over-{cluster:x}"))?;
    match UnixDatagram::bind_addr(&name) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            bail!("another take-over or hand-back runs on this machine; let it end first")
        }
        bound => bound.context("cannot check for other runs"),
    }
}

fn no_take_over(machines: &str) -> Error {
    bad_input(format!(
        "no take-over into this space is recorded on {machines}; check --machines and --space, or \
         see docs/tasks/moving-from-etcd.md#go-back for the steps by hand"
    ))
}

/// Asks the folder's front ends which machines the take-over had.
fn find_machines(dir: &Path, space: &str) -> Result<Vec<String>> {
    let mut found = Err(no_take_over("the folder's client machines"));
    for machine in Machines::load(&Paths::new(dir))?.active().filter(|it| it.front_end.is_some()) {
        match Link::open(&machine.name)?.call::<Stored>(Step::Load) {
            Ok(Stored { record, .. }) if record.space == space => {
                found = checks::machines(&record.machines());
                if !record.phase.is_left_to_etcd() {
                    break;
                }
            }
            Ok(_) => {}
            Err(why) => found = found.or(Err(why)),
        }
    }
    found
}

/// From here on, Ctrl-C and a closed terminal start a roll-back, and do not end the process.
fn connect(runtime: &Handle, dir: &Path, space: &str) -> Result<Destination> {
    let _entered = runtime.enter();
    let space = Coordination::connect(dir, Some(0))?.space_unchecked(space);
    let cluster = Destination::new(runtime.clone(), space, dir.into());
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        let mut signals = signal(kind).context("cannot listen for signals")?;
        let interrupt = cluster.interrupt.clone();
        runtime.spawn(async move {
            while signals.recv().await.is_some() {
                // Without the password, no roll-back could call etcd either.
                if data::leave_prompt() {
                    output::eprint_nonblocking(
                        "interrupted; if writes are paused, run this command again",
                    );
                    std::process::exit(crate::INTERRUPTED.into());
                }
                interrupt.send_replace(true);
                output::eprint_nonblocking("interrupted; wait until etcd or the front ends serve");
            }
        });
    }
    Ok(cluster)
}

/// The command that takes these machines over into this space.
fn take_over_command(options: &Options, cluster: &Destination) -> String {
    let (machines, dir) = (quote(options.machines.join(",")), quote_path(&cluster.dir));
    let space = match cluster.space.name() {
        ETCD_SPACE => String::new(),
        other => format!(" --space {}", quote(other)),
    };
    format!("difato etcd take-over --machines {machines}{space} --dir {dir}")
}

fn carry_out(options: &Options, cluster: &Destination) -> Result<()> {
    let mut world = RealWorld::new(options, cluster);
    let result = order::run(&mut world, options.direction);
    world.end_steps();
    // The hosts get the list of machines only now, so that no pause waits for them.
    if world.has_stored()
        && let Err(why) = catch_up::publish(&cluster.dir)
    {
        output::eprint(&format!("{why:#}"));
    }
    let go_back = take_over_command(options, cluster);
    let explain = |failure| report::explain(failure, options.direction, &go_back, || world.probe());
    result.map_err(explain)?;
    if world.has_stored() {
        operator_folder::remind(&cluster.dir);
    }
    let probe = world.probe();
    report::check_served(&probe, options.direction, &go_back)?;
    let seen = report::describe(&probe);
    let serving = if options.direction == Direction::TakeOver { "difato" } else { "etcd" };
    output::print(&match (world.pause(), world.has_stored()) {
        (pause, _) if options.json => json!({
            "serving": serving, "machines": options.machines, "space": cluster.space.name(),
            "pause_ms": pause.map(|pause| pause.as_millis() as u64),
        })
        .to_string(),
        (Some(pause), _) => format!("{seen}; writes paused for {:.1} s", pause.as_secs_f64()),
        (None, true) => seen,
        (None, false) => format!("nothing is left to do: {seen}"),
    })?;
    if options.direction == Direction::TakeOver && world.has_stored() {
        report::MONITORING.iter().for_each(|line| world.say(line));
    }
    Ok(())
}

/// O11: while a take-over holds this machine's front end, it shows that it reaches its space, and
/// then waits. Connections queue at its open ports meanwhile.
pub(super) async fn await_release(dir: &Path, client: Option<u32>, space: &str) -> Result<()> {
    if dir != Path::new(FRONT_END_DIR) || !member::is_held() {
        return Ok(());
    }
    let service = Coordination::connect(dir, client)?;
    let read = service.space_unchecked(space).info().await;
    let _ = timeout(UNREACHED_CLOSE, service.close()).await;
    read?;
    guard::notify_systemd("waiting for the decision of the take-over")?;
    while member::is_held() {
        sleep(RELEASE_INTERVAL).await;
    }
    Ok(())
}
