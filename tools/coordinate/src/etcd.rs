//! `difato etcd`: serves the etcd v3 API until SIGINT or SIGTERM.

pub mod args;

use std::time::Duration;

use anyhow::Result;
use client::name_liars;
use cluster_tools::error::bad_input;
use cluster_tools::session::Interrupt;
use cluster_tools::{outages, output};
use coordination_client::{Config, Coordination};
use coordination_etcd::{Options, Ports, Server, TlsFiles};
use serde_json::json;
use shared_registers::cluster::{Cluster, Paths};
use tokio::time::sleep;

use crate::etcd::args::EtcdArgs;

/// How often to check for servers that lie.
const LIARS_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(args: &EtcdArgs) -> Result<()> {
    let dir = args.target.dir()?;
    let config = Config::load(&dir, args.target.client)?;
    let ports = open_ports(args)?;
    let urls: Vec<String> = ports.addresses().iter().map(ToString::to_string).collect();
    let options = Options {
        space: args.space.clone(),
        cluster_id: Cluster::load(&Paths::new(&dir))?.id().0.to_vec(),
        progress_interval: args.watch_progress_notify_interval,
        warn: output::eprint_nonblocking,
    };
    let mut interrupt = Interrupt::new()?;
    let server = tokio::select! {
        server = Server::start(config, ports, options) => server?,
        () = interrupt.wait() => return Ok(()),
    };
    let (space, client) = (&args.space, server.coordination().client_id());
    output::print_nonblocking(&if args.target.json {
        json!({"urls": urls, "space": space, "client": client}).to_string()
    } else {
        format!("serving the etcd API for space {space} as client {client} on {}", urls.join(","))
    });
    tokio::select! {
        () = outages::report_with(async || server.coordination().reach().await.ok(), &dir) => {}
        () = report_liars(server.coordination()) => {}
        () = interrupt.wait() => {}
    }
    tokio::select! {
        () = server.stop() => {}
        () = interrupt.wait() => {}
    }
    Ok(())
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

fn open_ports(args: &EtcdArgs) -> Result<Ports> {
    let trusted = args.trusted_ca_file.clone();
    if args.client_cert_auth == Some(true) && trusted.is_none() {
        return Err(bad_input("--client-cert-auth needs an authority; give --trusted-ca-file"));
    }
    let identity = args.cert_file.clone().zip(args.key_file.clone());
    let tls = identity.map(|(certificate, key)| TlsFiles { certificate, key, trusted });
    let ports = Ports::open(&args.listen, &args.advertise_client_urls, tls.as_ref());
    let ports = ports.map_err(|why| bad_input(why.to_string()))?;
    if ports.is_public() && args.trusted_ca_file.is_none() {
        output::eprint(
            "everyone who reaches the port can use the space; give --trusted-ca-file to require \
             client certificates",
        );
    }
    Ok(ports)
}
