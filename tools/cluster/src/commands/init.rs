//! `difato cluster init`: creates the folder of a new cluster.
//!
//! [`ClusterSettings`] goes in. `cluster.toml`, all key files and a marker for each new server come
//! out.
//!
//! An existing cluster is never changed. All files are synced, because they are written only once.
//! These parties share keys (section 1 of the protocol):
//!
//! | key | held by | and by |
//! |---|---|---|
//! | request key | client | host |
//! | link key | host | host |
//! | operator's key, derived from client 0's request key | operator | host |
//! | admin key | operator | nobody; `cluster.toml` has its public key |
//! | signing key | client | nobody; hosts and guests hold its public key |
//! | sealing key, derived from it | client | nobody; `cluster.toml` lists its public key |
//!
//! With `--fixed-keys`, each guest also shares a key with each client, each other guest and the
//! operator.

pub mod args;
pub(crate) mod machines;

use std::collections::BTreeSet;
use std::fs;
use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use protocol::lanes::sharing_from_the_start;
use protocol::roster::GuestPublics;
use protocol::signing::SigningKey;
use serde::Serialize;
use serde_json::{Value, json};
use shared_registers::cluster::{
    ClientAuth, ClientKeys, Cluster, Durability, GuestKeys, HostKeys, OperatorKeys, Paths, PeerKey,
    ServerAddresses, names,
};
use shared_registers::crypto::{ClusterId, Secret};
use shared_registers::ids::{ClientId, ServerId};
use shared_registers::ticket::operator_key;
use zeroize::Zeroizing;

use crate::cluster_text::ClusterText;
use crate::commands::generation::admin;
use crate::commands::init::args::{ApplicationName, InitArgs};
use crate::error::bad_input;
use crate::files::sync_all;
use crate::health::warnings;
use crate::remote::next_steps;
use crate::shell::quote_path;
use crate::{addresses, new_folder, output, server_settings};

/// The comment at the top of a new `cluster.toml`.
const EXPLANATION: &str = "\
# A DifATo cluster. Every process reads this file when it starts. It holds no secrets.
# After a change, restart all processes. See docs/configuration.md.
#
# Do not change `cluster_id`, `f`, `clients`, `admin_key`, `plan` or the number of [[server]]
# tables: they must match the key files. For other servers, run `difato cluster change`.
# To get more clients, run `difato client add`.
#
# application         What the guests replicate. It must be the same on all servers.
#                     `echo-sized`: replies with the size that the request asks for (benchmarks).
#                     `log`: replies with the order number.
#                     `kv`: a key-value store.
# client_auth         How clients authenticate their requests.
#                     `mac`: a MAC for each host. This is fastest. A faulty client can cause a few
#                     sequencer changes, and must sign its requests after that.
#                     `signature`: always a signature. This adds about 0.25 ms to each request.
# guest_keys          `expiring`: guests get a key for each connection from their hosts, which
#                     lasts 90 seconds. Without this line, they have fixed keys. Change it only
#                     with `difato keys`.
#
# [timing], in milliseconds, except for spin_us
# resend_ms           After this time, a client sends an unanswered request to all servers.
# change_ms           A server suspects the sequencer if a request stays undelivered this long.
# change_cap_ms       change_ms doubles with every sequencer change, up to this value.
# host_down_ms        A server suspects the sequencer if its host is unreachable this long.
# exchange_ms         How often hosts tell each other which records they have.
# spin_us             How long host agents and guests poll for work before they sleep, in
#                     microseconds. Use 0 (no polling) unless each process has its own core.
#
# [limits]
# max_payload_bytes   The largest payload of one request.
# ring_bytes          The space for each server's records in each read file. It must be a power of
#                     two. It holds the records of four checkpoints, which cover a few seconds.
#                     Records use no other space.
# write_ring_bytes    The space in each write file. It must be a power of two.
# window              How many batches may be proposed after the last committed one. A value above
#                     4 only helps a sequencer that delays requests.
# retain_messages     How many delivered messages a guest keeps for listeners.
# retain_bytes        How many bytes of payload a guest keeps for listeners.
# durability          Which failures an answered request survives.
#                     `process`: process crashes (kill -9), and a power failure of up to f servers.
#                     If more lose power at once, about the last second can be lost.
#                     `disk`: also a power failure of all servers. Records are synced before the
#                     client gets a reply, which adds the latency of the disk.
# client_rate         Requests per second that a guest reads from one client. Further requests
#                     wait in the connection. 0 means no limit.
#
# [[server]], by id. Each value is an address or a name, with a port.
# trusted             Where the host agent listens, on the network that only hosts are on.
# payload             Where the guest replica listens, on the network of guests and clients.

";

/// What follows [`EXPLANATION`] in a cluster of the coordination service.
const COORDINATION_EXPLANATION: &str = "\
# This cluster runs the coordination service. See docs/coordination.md.
# lease_clock         Hosts measure the time by which leases end. It must stay `true`.
# sealing_keys        The public keys for which clients encrypt secrets, by client id.
# change_cap_ms       The shortest lease is 8 x f x this value, rounded up to seconds.
# max_payload_bytes   It must be at least 4194304.
# retain_*            Nobody can listen in this cluster, so guests need not keep messages.

";

/// The settings of a new cluster.
pub(crate) struct ClusterSettings {
    /// How many faulty servers it tolerates.
    pub(crate) f: usize,
    /// How many clients get keys.
    pub(crate) clients: u32,
    /// The application's name in `cluster.toml`.
    pub(crate) application: &'static str,
    /// Where the hosts listen; free ports on loopback if not given.
    pub(crate) trusted: Option<Vec<SocketAddr>>,
    /// Where the guests listen; likewise.
    pub(crate) payload: Option<Vec<SocketAddr>>,
    /// Which failures an answered request survives.
    pub(crate) durability: Durability,
    /// How clients authenticate their requests.
    pub(crate) client_auth: ClientAuth,
    /// How long processes poll for work before they sleep, in microseconds.
    pub(crate) spin_us: u64,
    /// Whether guests get keys that never expire.
    pub(crate) fixed_keys: bool,
}

/// Runs `difato cluster init`.
pub fn run(mut args: InitArgs) -> Result<()> {
    let dir = match args.dir {
        Some(dir) => dir,
        None => machines::take_folder(args.machines.get_or_insert_default())?,
    };
    let (mut f, mut application) = (usize::from(args.f.unwrap_or(1)), ApplicationName::EchoSized);
    if let Some(words) = &args.machines {
        let machines = machines::parse(words, args.f)?;
        (f, application) = (machines.f, ApplicationName::Coordination);
        (args.trusted, args.payload) = (Some(machines.trusted), Some(machines.payload));
    }
    let application = args.application.unwrap_or(application);
    let (clients, durability) = match application {
        // Each running command needs a client id of its own.
        ApplicationName::Coordination => (32, Durability::Disk),
        _ => (4, Durability::Process),
    };
    let wanted = ClusterSettings {
        f,
        clients: args.clients.unwrap_or(clients),
        application: application.name(),
        trusted: args.trusted,
        payload: args.payload,
        durability: args.durability.map_or(durability, Durability::from),
        client_auth: args.client_auth.into(),
        spin_us: args.spin_us,
        fixed_keys: args.fixed_keys,
    };
    let cluster = create(&dir, &wanted)?;
    if cluster.application == coordination::NAME && wanted.durability == Durability::Process {
        output::eprint(
            "with --durability process, a power failure of more than f servers can grant a lock \
             twice and repeat its token",
        );
    }
    addresses::warnings(&cluster.servers).iter().for_each(|warning| output::eprint(warning));
    if cluster.f == 0 {
        output::eprint(&warnings::alone().to_string());
    }
    if args.json {
        return output::print(&output::json_line(&to_json(&dir, &cluster)));
    }
    let next = match args.machines.is_some() || addresses::span_machines(&cluster.servers) {
        true => format!("\n{}", next_steps::on_machines(&dir, &cluster)),
        false => format!(
            "Next:\n  difato cluster up {}\nand, in other terminals,\n{}",
            quote_path(&dir),
            first_commands(&dir, &cluster)
        ),
    };
    output::print(&(summary(&dir, &cluster) + &next))
}

fn to_json(dir: &Path, cluster: &Cluster) -> Value {
    json!({
        "dir": dir.to_string_lossy(), "cluster_id": hex::encode(cluster.id().0), "f": cluster.f,
        "clients": cluster.clients, "application": cluster.application, "servers": cluster.servers,
    })
}

fn summary(dir: &Path, cluster: &Cluster) -> String {
    let (at, n, clients) = (dir.display(), cluster.n(), cluster.clients);
    let s = if n == 1 { "" } else { "s" };
    let mut text = format!(
        "Made a cluster of {n} server{s} (f = {}) for {clients} clients, application {}:\n\
         \x20 {at}/cluster.toml  addresses, time-outs and limits, explained there\n\
         \x20 {at}/server.toml   what each server may set for itself\n\
         \x20 {at}/keys/         a file for each host, guest and client, and the operator's\n",
        cluster.f, cluster.application
    );
    for server in &cluster.servers {
        text += &format!(
            "  server {}: host agent on {} (trusted), guest replica on {} (payload)\n",
            server.id,
            names::to_text(&server.trusted),
            names::to_text(&server.payload)
        );
    }
    text
}

/// Commands to try on a running cluster, one on each line.
pub(crate) fn first_commands(dir: &Path, cluster: &Cluster) -> String {
    let (at, last) = (quote_path(dir), cluster.clients - 1);
    if cluster.application != coordination::NAME {
        return format!(
            "  difato listen --dir {at} --client {last}\n\
             \x20 difato send --dir {at} --client 0 hello world"
        );
    }
    let client = if last == 0 { " --client 0" } else { "" };
    format!(
        "  difato put --dir {at}{client} greeting hello\n\
         \x20 difato get --dir {at}{client} greeting\n\
         \x20 difato lock --dir {at}{client} nightly -- sleep 10"
    )
}

/// Creates the folder `dir` with a new cluster in it.
pub(crate) fn create(dir: &Path, wanted: &ClusterSettings) -> Result<Cluster> {
    let mut cluster = build_config(wanted)?;
    let signing = secret_table(1, cluster.clients as usize)?.remove(0);
    if cluster.application == coordination::NAME {
        configure_coordination(&mut cluster, &signing);
    }
    new_folder::create(dir, |paths| {
        write_all(paths, &cluster, &signing)?;
        sync_all(paths.dir(), cluster.clients as usize)
            .context("cannot sync the new cluster to its disk")
    })?;
    Ok(cluster)
}

fn build_config(wanted: &ClusterSettings) -> Result<Cluster> {
    let n = 2 * wanted.f + 1;
    let trusted = addresses("trusted", wanted.trusted.as_deref(), n, 1)?;
    let payload = addresses("payload", wanted.payload.as_deref(), n, 2)?;
    let mut taken = BTreeSet::new();
    if let Some(twice) = trusted.iter().chain(&payload).find(|address| !taken.insert(**address)) {
        let twice = names::to_text(twice);
        return Err(bad_input(format!(
            "{twice} is given twice: each process needs its own address"
        )));
    }
    let servers = trusted.into_iter().zip(payload).zip(0..);
    let servers =
        servers.map(|((trusted, payload), id)| ServerAddresses { id, trusted, payload }).collect();
    let mut id = [0; 32];
    random(&mut id)?;
    // With fixed keys, the guests may be a user's programs of a release that knows no lanes.
    let shares_keys = !wanted.fixed_keys || wanted.application == coordination::NAME;
    let id = if shares_keys { sharing_from_the_start(ClusterId(id)) } else { ClusterId(id) };
    let is_large = wanted.application == coordination::NAME;
    let id = if is_large { ClusterId(coordination::with_large_mark(id.0)) } else { id };
    let mut cluster = Cluster::new(id, wanted.f, wanted.clients, wanted.application, servers);
    cluster.client_auth = wanted.client_auth;
    cluster.limits.durability = wanted.durability;
    cluster.timing.spin_us = wanted.spin_us;
    Ok(if wanted.fixed_keys { cluster } else { cluster.with_expiring_keys() })
}

/// Sets what the coordination service needs. `signing` has the clients' signing keys.
fn configure_coordination(cluster: &mut Cluster, signing: &[Secret]) {
    cluster.lease_clock = true;
    cluster.sealing_keys = signing.iter().map(coordination_client::sealing_key).collect();
    // The shortest lease is proportional to this.
    cluster.timing.change_cap_ms = 600;
    cluster.limits.max_payload_bytes = coordination::limits::LARGE_MESSAGE_BYTES;
    // The order is private, so there are no listeners to keep messages for.
    cluster.limits.retain_messages = 16;
    cluster.limits.retain_bytes = 64 << 10;
}

/// The given addresses, or free ports of 127.0.`network`.1 and on.
fn addresses(
    flag: &str,
    given: Option<&[SocketAddr]>,
    n: usize,
    network: u8,
) -> Result<Vec<SocketAddr>> {
    if let Some(given) = given {
        let (f, count) = (n / 2, given.len());
        if count != n {
            return Err(bad_input(format!("--{flag} needs {n} addresses (f = {f}), not {count}")));
        }
        if let Some(address) = given.iter().find(|address| address.port() == 0) {
            return Err(bad_input(format!("--{flag} {address} has no port: give one above 0")));
        }
        return Ok(given.to_vec());
    }
    let listen = |i: usize| {
        let ip = IpAddr::V4(Ipv4Addr::new(127, 0, network, i as u8 + 1));
        TcpListener::bind((ip, 0)).with_context(|| {
            format!("cannot find a free port on {ip}; give addresses with --{flag}")
        })
    };
    // Keep all sockets open until the end, so that no port is chosen twice.
    let listeners = (0..n).map(listen).collect::<Result<Vec<_>>>()?;
    listeners.iter().map(|l| l.local_addr().context("cannot get a socket's address")).collect()
}

fn write_all(paths: &Paths, cluster: &Cluster, signing: &[Secret]) -> Result<()> {
    let description = toml::to_string_pretty(cluster).context("cannot write cluster.toml")?;
    let path = paths.cluster_toml();
    let more =
        if cluster.application == coordination::NAME { COORDINATION_EXPLANATION } else { "" };
    fs::write(&path, format!("{EXPLANATION}{more}{description}"))
        .with_context(|| format!("cannot write {}", path.display()))?;
    server_settings::write_new(paths).context("cannot write server.toml")?;
    DirBuilder::new().mode(0o700).create(paths.keys()).context("cannot create the keys folder")?;
    let (n, clients) = (cluster.n(), cluster.clients as usize);
    let orders = secret_table(n, clients)?;
    let replies = secret_table(n, clients)?;
    let links = pairwise_secrets(n)?;
    let forwards = pairwise_secrets(n)?;
    let operator = match cluster.keys_expire() {
        true => orders.iter().map(|keys| operator_key(&keys[0].mac_key())).collect(),
        false => secret_table(1, n)?.remove(0),
    };
    let publics: Vec<_> = signing.iter().map(|seed| SigningKey::new(seed).public()).collect();
    for (server, (links, forwards)) in ServerId::all(n).zip(links.into_iter().zip(forwards)) {
        let i = server.index();
        let host = HostKeys { orders: orders[i].clone(), publics: publics.clone(), links };
        write_keys(&paths.host_keys(server), &host)?;
        let (path, publics) = (paths.guest_keys(server), publics.clone());
        if cluster.keys_expire() {
            write_keys(&path, &GuestPublics::new(publics))?;
        } else {
            let (replies, operator) = (replies[i].clone(), operator[i].clone());
            write_keys(&path, &GuestKeys { replies, publics, operator, forwards })?;
        }
        mark_fresh(paths, server)?;
    }
    for client in (0..cluster.clients).map(ClientId) {
        let of_all_servers =
            |keys: &[Vec<Secret>]| keys.iter().map(|keys| keys[client.index()].clone()).collect();
        let keys = ClientKeys {
            signing: signing[client.index()].clone(),
            orders: of_all_servers(&orders),
            replies: of_all_servers(&replies),
        };
        write_keys(&paths.client_keys(client), &keys)?;
    }
    if cluster.keys_expire() {
        let mut text = ClusterText::load(paths)?;
        text.set_admin_key(&admin::make_key(paths)?)?;
        text.save(paths)?;
    }
    write_keys(&paths.operator_keys(), &OperatorKeys { replies: operator })
}

/// Marks a server whose register files were never created (R6). Its first start removes the marker.
/// After that, missing files count as lost.
pub(crate) fn mark_fresh(paths: &Paths, server: ServerId) -> Result<()> {
    let (folder, mark) = (paths.registers(server), paths.fresh(server));
    let made = DirBuilder::new().mode(0o700).recursive(true).create(&folder);
    made.and_then(|()| OpenOptions::new().write(true).create_new(true).mode(0o600).open(&mark))
        // `server export` does not trust an empty marker.
        .and_then(|mut file| file.write_all(b"This server has never started.\n"))
        .with_context(|| format!("cannot write {}", mark.display()))
}

/// Fresh secrets, by server and then by client.
fn secret_table(servers: usize, clients: usize) -> Result<Vec<Vec<Secret>>> {
    (0..servers).map(|_| (0..clients).map(|_| secret()).collect()).collect()
}

/// Fresh secrets for every pair of servers, by server: the same one at both.
fn pairwise_secrets(n: usize) -> Result<Vec<Vec<PeerKey>>> {
    let mut keys: Vec<Vec<PeerKey>> = (0..n).map(|_| Vec::new()).collect();
    for one in 0..n {
        for other in one + 1..n {
            let key = secret()?;
            keys[one].push(PeerKey { server: other as u16, key: key.clone() });
            keys[other].push(PeerKey { server: one as u16, key });
        }
    }
    Ok(keys)
}

/// A fresh secret.
pub(crate) fn secret() -> Result<Secret> {
    let mut bytes = Zeroizing::new([0; 32]);
    random(&mut *bytes)?;
    Ok(Secret::new(*bytes))
}

fn random(bytes: &mut [u8]) -> Result<()> {
    getrandom::fill(bytes)
        .map_err(|error| anyhow!("cannot get random bytes from the system: {error}"))
}

fn write_keys(path: &Path, keys: &impl Serialize) -> Result<()> {
    let text = Zeroizing::new(toml::to_string(keys).context("cannot write a key file")?);
    // Set the mode at creation, so that other users can never read the file.
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes()))
        .with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use shared_registers::cluster::load_keys;

    use super::*;

    fn wanted(f: usize) -> ClusterSettings {
        let (durability, client_auth) = (Durability::Process, ClientAuth::Signature);
        ClusterSettings {
            f,
            clients: 3,
            application: "log",
            trusted: None,
            payload: None,
            durability,
            client_auth,
            spin_us: 0,
            fixed_keys: false,
        }
    }

    fn same(a: &Secret, b: &Secret) -> bool {
        a.mac_key().verify(&[b"x"], &b.mac_key().mac(&[b"x"]).0)
    }

    #[test]
    fn a_new_cluster_can_be_read_back_and_is_private() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("c");
        create(&dir, &wanted(2)).unwrap();
        let paths = Paths::new(&dir);
        let cluster = Cluster::load(&paths).unwrap();
        assert_eq!((cluster.n(), cluster.clients, cluster.application.as_str()), (5, 3, "log"));
        assert_eq!(cluster.client_auth, ClientAuth::Signature);
        assert_eq!(cluster.servers[1].trusted.ip().to_string(), "127.0.1.2");
        assert_eq!(cluster.servers[4].payload.ip().to_string(), "127.0.2.5");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&dir), mode(&paths.keys())), (0o700, 0o700));
        let keys: Vec<_> = fs::read_dir(paths.keys()).unwrap().map(|e| e.unwrap().path()).collect();
        assert_eq!(keys.len(), 5 + 5 + 3 + 2);
        assert!(keys.iter().all(|path| mode(path) == 0o600));
        let left: Vec<_> = fs::read_dir(temp.path()).unwrap().collect();
        assert_eq!(left.len(), 1, "something half-made is left");
    }

    #[test]
    fn every_key_is_the_same_at_both_ends_and_no_other() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("c");
        create(&dir, &ClusterSettings { fixed_keys: true, ..wanted(1) }).unwrap();
        let paths = Paths::new(&dir);
        let hosts: Vec<HostKeys> =
            ServerId::all(3).map(|i| load_keys(&paths.host_keys(i)).unwrap()).collect();
        let guests: Vec<GuestKeys> =
            ServerId::all(3).map(|i| load_keys(&paths.guest_keys(i)).unwrap()).collect();
        let operator: OperatorKeys = load_keys(&paths.operator_keys()).unwrap();
        let peer = |keys: &[PeerKey], id: usize| {
            keys.iter().find(|k| usize::from(k.server) == id).unwrap().key.clone()
        };
        let mut all = Vec::new();
        for i in 0..3 {
            assert!(same(&operator.replies[i], &guests[i].operator));
            all.push(operator.replies[i].clone());
            for j in i + 1..3 {
                assert!(same(&peer(&hosts[i].links, j), &peer(&hosts[j].links, i)));
                assert!(same(&peer(&guests[i].forwards, j), &peer(&guests[j].forwards, i)));
                all.extend([peer(&hosts[i].links, j), peer(&guests[i].forwards, j)]);
            }
        }
        for c in 0..3 {
            let client: ClientKeys = load_keys(&paths.client_keys(ClientId(c as u32))).unwrap();
            for i in 0..3 {
                assert!(same(&client.orders[i], &hosts[i].orders[c]));
                assert!(same(&client.replies[i], &guests[i].replies[c]));
                let public = SigningKey::new(&client.signing).public();
                assert_eq!([hosts[i].publics[c], guests[i].publics[c]], [public; 2]);
            }
            all.extend(client.orders.iter().chain(&client.replies).cloned());
            all.push(client.signing.clone());
        }
        for (i, a) in all.iter().enumerate() {
            assert!(all[..i].iter().all(|b| !same(a, b)), "a key serves two purposes");
        }
    }

    #[test]
    fn a_coordination_cluster_is_valid_up_to_the_largest_f() {
        let temp = tempfile::tempdir().unwrap();
        for f in [1, args::MAX_F as usize] {
            let paths = Paths::new(temp.path().join(f.to_string()));
            let wanted = ClusterSettings { application: coordination::NAME, ..wanted(f) };
            create(paths.dir(), &wanted).unwrap();
            let cluster = Cluster::load(&paths).unwrap();
            assert_eq!((cluster.lease_clock, cluster.timing.change_cap_ms), (true, 600));
            let last: ClientKeys = load_keys(&paths.client_keys(ClientId(2))).unwrap();
            assert_eq!(
                cluster.sealing_keys[2..],
                [coordination_client::sealing_key(&last.signing)]
            );
        }
    }

    #[test]
    fn an_existing_cluster_is_left_alone() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("c");
        fs::create_dir(&dir).unwrap();
        create(&dir, &wanted(1)).expect("an empty folder is as good as none");
        let before = fs::read(dir.join("cluster.toml")).unwrap();
        let error = create(&dir, &wanted(1)).unwrap_err();
        assert!(error.to_string().contains("exists already"), "{error}");
        assert_eq!(fs::read(dir.join("cluster.toml")).unwrap(), before);
        fs::write(temp.path().join("file"), "mine").unwrap();
        assert!(create(&temp.path().join("file"), &wanted(1)).is_err());
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 2, "something half-made is left");
    }

    #[test]
    fn wrong_addresses_are_refused() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("c");
        let parse = |list: &[&str]| Some(list.iter().map(|a| a.parse().unwrap()).collect());
        let error_of = |trusted, payload| {
            let wanted = ClusterSettings { trusted, payload, ..wanted(1) };
            create(&dir, &wanted).map(|_| ()).unwrap_err().to_string()
        };
        let two = parse(&["127.0.0.1:1", "127.0.0.1:2"]);
        assert!(error_of(two, None).contains("needs 3 addresses"));
        let three = parse(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        assert!(error_of(three.clone(), three).contains("given twice"));
        let zero = parse(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:0"]);
        assert!(error_of(None, zero).contains("no port"));
        assert!(!dir.exists());
    }
}
