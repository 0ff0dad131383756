//! `bench rivals`: measures DifATo, Streamlet and BFT2F with one [`Method`], prints tables, and
//! returns the rows. The crate `rivals` measures the rivals, and this module measures DifATo.

mod report;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use client::Client;
use cluster_tools::error::bad_input;
use cluster_tools::load::payload::Shape;
use cluster_tools::load::rows::Latencies;
use cluster_tools::supervisor::Role;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use cluster_tools::{output, session, up};
use rivals::bench::{LoadResult, MANY_CLIENTS, Measurement, Method};
use rivals::config::Protocol;
use rivals::limits::MAX_F;
use rivals::processes::{Launcher, SERVER_SUBCOMMAND};
use shared_registers::cluster::{ClientAuth, Durability};
use tokio::time::sleep;

pub(super) use self::report::Comparison;
use self::report::Profile;
use crate::args::RivalsArgs;
use crate::failover::{AnswerTimes, under_load};
use crate::platform::Platform;
use crate::{plot, result_file};

/// The counters of what DifATo sends over a network to order a request.
const MESSAGES: [&str; 4] =
    ["orders_received", "forwards_sent", "host_record_frames_sent", "replies_sent"];

/// The protocols of one `f` run right after each other.
pub(super) fn measure(args: &RivalsArgs) -> Result<Vec<Comparison>> {
    if args.f.is_some_and(|f| f > MAX_F) {
        return Err(bad_input(format!("the rivals are measured up to f = {MAX_F}; lower --f")));
    }
    let drawing = args.plot.as_deref().map(result_file::open).transpose()?;
    let durability = args.durability.map_or(Durability::Process, Durability::from);
    let sync = matches!(durability, Durability::Disk);
    let method = Method { time: Duration::from_millis(args.time_ms), sync };
    let (launcher, mut rows) = (Launcher::new(SERVER_SUBCOMMAND)?, Vec::new());
    for f in args.f.map_or(1..=MAX_F, |f| f..=f) {
        let mut add = |profile: Profile, run: &dyn Fn() -> Result<Measurement>| -> Result<()> {
            output::eprint(&format!("measuring {} with f = {f}", profile.protocol));
            rows.push(Comparison { profile, f, measured: run()? });
            Ok(())
        };
        for client_auth in [ClientAuth::Mac, ClientAuth::Signature] {
            let spec = Spec { durability, client_auth, ..Spec::new(f.into(), MANY_CLIENTS.into()) };
            add(Profile::difato(client_auth), &|| {
                session::unless_interrupted(measure_difato(&spec, method))
            })?;
        }
        for protocol in Protocol::ALL {
            let run = || Ok(rivals::bench::measure(&launcher, protocol, f, method)?);
            add(Profile::rival(protocol), &run)?;
        }
    }
    output::print(&report::render(&rows, method))?;
    let caption =
        format!("Measured on {}. DifATo's guests run in the sandbox.", Platform::here(None));
    output::print(&caption)?;
    if let Some(file) = drawing {
        let svg = plot::render(&report::panels(&rows), &[caption])?;
        result_file::replace(file, &svg).context("cannot write the plot")?;
    }
    Ok(rows)
}

async fn measure_difato(spec: &Spec, method: Method) -> Result<Measurement> {
    let mut cluster = TempCluster::start(spec).await?;
    let mut clients = vec![session::connect(cluster.dir(), 0)?];
    let one_client = run_load(&cluster, &clients, method).await?;
    for id in 1..spec.clients {
        clients.push(session::connect(cluster.dir(), id)?);
    }
    let many_clients = run_load(&cluster, &clients, method).await?;
    clients.truncate(1);
    let (servers, mut paused) = (cluster.operator.cluster.n(), Duration::ZERO);
    for _ in 0..method.kills() {
        // Some load first lets the timeout shrink that the last change has doubled.
        run_load(&cluster, &clients, Method { time: method.time / 5, ..method }).await?;
        let sequencer = cluster.newest_term().await?.sequencer(servers);
        let killed = Instant::now();
        cluster.supervisor.kill(Role::GuestReplica, sequencer)?;
        clients[0].invoke(Shape::EMPTY.payload()).await?;
        paused += killed.elapsed();
        cluster.supervisor.start_again(Role::GuestReplica, sequencer)?;
        up::until_serving(&mut cluster.supervisor, &cluster.operator).await?;
    }
    cluster.close()?;
    let pause_ms = (paused / method.kills()).as_secs_f64() * 1e3;
    Ok(Measurement { servers: servers as u16, one_client, many_clients, pause_ms })
}

/// Each client keeps one request under way.
async fn run_load(cluster: &TempCluster, clients: &[Client], method: Method) -> Result<LoadResult> {
    for client in clients {
        client.invoke(Shape::EMPTY.payload()).await?;
    }
    let answers = AnswerTimes::new();
    let work = async {
        sleep(method.warm_up()).await;
        let before = count_messages(cluster).await?;
        answers.latencies.replace(Latencies::new());
        let start = Instant::now();
        while answers.latencies.borrow().count() == 0 {
            sleep(method.time).await;
        }
        let messages = count_messages(cluster).await?.saturating_sub(before);
        let seconds = start.elapsed().as_secs_f64();
        let latencies = answers.latencies.replace(Latencies::new());
        let requests = latencies.count();
        Ok(LoadResult {
            requests,
            p50_us: latencies.quantile_us(0.5),
            requests_per_s: requests as f64 / seconds,
            messages_per_request: messages as f64 / requests as f64,
            delta_us: None,
        })
    };
    under_load(clients, 1, &answers, work).await
}

async fn count_messages(cluster: &TempCluster) -> Result<u64> {
    let statuses = cluster.ask_all().await?;
    Ok(MESSAGES.iter().map(|name| statuses.sum(name)).sum())
}
