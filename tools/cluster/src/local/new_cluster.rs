//! Chooses the settings of a new cluster, with free ports of this machine unless it has addresses.
//! [`ClusterSettings`] goes in, and a folder comes out.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;

use anyhow::{Context, Result};
use cluster_folder::creation;
use cluster_folder::creation::{random, secret_table};
use cluster_folder::space_keys::SpaceKeys;
use coordination::first_settings::{ClusterOrigin, FIRST_SPACES, FirstSettings};
use coordination::limits::DEFAULT_CAPACITY;
use coordination_client::key_file::KeyFile;
use shared_registers::cluster::{ClientAuth, Cluster, Durability, ServerAddresses, Wall, names};
use shared_registers::crypto::{ClusterId, Secret};

use crate::addresses::is_local;
use crate::error::bad_input;
use crate::local::room::Room;

/// How many clients get keys, unless the cluster is for the coordination service.
pub(crate) const DEFAULT_CLIENTS: u32 = 4;

/// The settings of a new cluster.
pub(crate) struct ClusterSettings {
    /// How many faulty servers it tolerates.
    pub(crate) f: usize,
    /// How many clients get keys.
    pub(crate) clients: u32,
    /// The application's name in `cluster.toml`.
    pub(crate) application: String,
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
    /// What keeps the guests from their hosts.
    pub(crate) wall: Wall,
    /// How much the coordination service holds.
    pub(crate) capacity: Capacity,
    /// How many messages guests keep for listeners, unless it is the default.
    pub(crate) retain_messages: Option<usize>,
    /// How many bytes of payload these may have, unless it is the default.
    pub(crate) retain_bytes: Option<usize>,
    /// Whether its first spaces are encrypted.
    pub(crate) encrypted: bool,
}

/// The first capacity of the coordination service.
#[derive(Clone, Copy)]
pub(crate) enum Capacity {
    /// The default, or what fits if all servers are on this machine.
    Automatic,
    Bytes(u64),
}

/// Creates the folder `dir` with a new cluster in it.
pub(crate) fn create(dir: &Path, wanted: &ClusterSettings) -> Result<Cluster> {
    let signing = secret_table(1, wanted.clients as usize)?.remove(0);
    let servers = servers(wanted)?;
    let mut origin = new_origin()?;
    let with_id = |id| build_config(wanted, id, servers.clone(), &signing);
    let mut first = first_settings(dir, wanted, &with_id(origin.id()));
    let mut spaces = SpaceKeys::default();
    if let Some(first) = first.as_mut().filter(|_| wanted.encrypted) {
        let [default, etcd] = FIRST_SPACES.map(|space| KeyFile::generate(space, 1));
        let files = [default?, etcd?];
        first.keys = Some(files.each_ref().map(|file| file.id));
        spaces = SpaceKeys::of(files);
    }
    if wanted.application == coordination::NAME {
        origin = origin.with_service(first.as_ref());
    }
    let cluster = with_id(origin.id());
    creation::create(dir, &cluster, first.as_ref(), (&signing, &spaces), wanted.wall)?;
    Ok(cluster)
}

/// Creates a lone server behind the wall `vm`, with small register files.
pub(crate) fn create_smallest(dir: &Path) -> Result<Cluster> {
    let trusted = addresses("trusted", None, 1, 1)?[0];
    let payload = addresses("payload", None, 1, 2)?[0];
    let mut id = [0; 32];
    random(&mut id)?;
    let servers = vec![ServerAddresses { id: 0, trusted, payload }];
    let mut cluster = Cluster::new(ClusterId(id), 0, 1, "echo-sized", servers);
    cluster.limits.max_payload_bytes = 8 << 10;
    cluster.limits.ring_bytes = 2 << 20;
    cluster.limits.write_ring_bytes = 2 << 20;
    let signing = [creation::secret()?];
    creation::create(dir, &cluster, None, (&signing, &SpaceKeys::default()), Wall::Vm)?;
    Ok(cluster)
}

/// The room of each server, if all of them are on this machine.
pub(crate) fn trial_room(dir: &Path, cluster: &Cluster) -> Option<Room> {
    cluster.servers.iter().all(|it| is_local(&it.trusted)).then(|| Room::here(dir, cluster.n()))
}

fn first_settings(dir: &Path, wanted: &ClusterSettings, of: &Cluster) -> Option<FirstSettings> {
    match wanted.capacity {
        _ if wanted.application != coordination::NAME => None,
        Capacity::Bytes(bytes) => Some(FirstSettings::new(bytes, false)),
        Capacity::Automatic => {
            let choose = |room: Room| room.choose(of, wanted.wall == Wall::Vm);
            Some(FirstSettings::new(trial_room(dir, of).map_or(DEFAULT_CAPACITY, choose), true))
        }
    }
}

fn servers(wanted: &ClusterSettings) -> Result<Vec<ServerAddresses>> {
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
    Ok(servers.map(|((trusted, payload), id)| ServerAddresses { id, trusted, payload }).collect())
}

fn new_origin() -> Result<ClusterOrigin> {
    let mut id = [0; 32];
    random(&mut id)?;
    Ok(ClusterOrigin::of(ClusterId(id)).with_shared_keys())
}

fn build_config(
    wanted: &ClusterSettings,
    id: ClusterId,
    servers: Vec<ServerAddresses>,
    signing: &[Secret],
) -> Cluster {
    let mut cluster = Cluster::new(id, wanted.f, wanted.clients, &wanted.application, servers);
    cluster.client_auth = wanted.client_auth;
    cluster.limits.durability = wanted.durability;
    let limits = &mut cluster.limits;
    limits.retain_messages = wanted.retain_messages.unwrap_or(limits.retain_messages);
    limits.retain_bytes = wanted.retain_bytes.unwrap_or(limits.retain_bytes);
    cluster.timing.spin_us = wanted.spin_us;
    // Without the clock, no lease of a user's program would ever end. Such a program can also take
    // the place of `log` or `kv`. Only `echo-sized`, which is for benchmarks, saves the stamps.
    cluster.lease_clock = cluster.application != "echo-sized";
    if cluster.application == coordination::NAME {
        configure_coordination(&mut cluster, signing);
    }
    cluster
}

/// Sets what the coordination service needs. `signing` has the clients' signing keys.
fn configure_coordination(cluster: &mut Cluster, signing: &[Secret]) {
    cluster.sealing_keys = signing.iter().map(coordination_client::admin::sealing_key).collect();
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

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use protocol::roster::GuestPublics;
    use protocol::signing::SigningKey;
    use shared_registers::cluster::{
        ClientKeys, HostKeys, OperatorKeys, Paths, PeerKey, load_keys,
    };
    use shared_registers::ids::{ClientId, ServerId};
    use shared_registers::limits::MAX_SERVERS;
    use shared_registers::ticket::operator_key;

    use super::*;

    fn wanted(f: usize) -> ClusterSettings {
        let (durability, client_auth) = (Durability::Process, ClientAuth::Signature);
        ClusterSettings {
            f,
            clients: 3,
            application: "log".to_owned(),
            trusted: None,
            payload: None,
            durability,
            client_auth,
            spin_us: 0,
            wall: Wall::Sandbox,
            capacity: Capacity::Automatic,
            retain_messages: None,
            retain_bytes: None,
            encrypted: false,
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
        create(&dir, &wanted(1)).unwrap();
        let paths = Paths::new(&dir);
        let hosts: Vec<HostKeys> =
            ServerId::all(3).map(|i| load_keys(&paths.host_keys(i)).unwrap()).collect();
        let guests: Vec<GuestPublics> =
            ServerId::all(3).map(|i| load_keys(&paths.guest_keys(i)).unwrap()).collect();
        let operator: OperatorKeys = load_keys(&paths.operator_keys()).unwrap();
        let peer = |keys: &[PeerKey], id: usize| {
            keys.iter().find(|k| usize::from(k.server) == id).unwrap().key.clone()
        };
        let mut all = Vec::new();
        for i in 0..3 {
            assert!(same(&operator.replies[i], &operator_key(&hosts[i].orders[0].mac_key())));
            all.push(operator.replies[i].clone());
            for j in i + 1..3 {
                assert!(same(&peer(&hosts[i].links, j), &peer(&hosts[j].links, i)));
                all.push(peer(&hosts[i].links, j));
            }
        }
        for c in 0..3 {
            let client: ClientKeys = load_keys(&paths.client_keys(ClientId(c as u32))).unwrap();
            for i in 0..3 {
                assert!(same(&client.orders[i], &hosts[i].orders[c]));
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
        for f in [1, MAX_SERVERS / 2] {
            let paths = Paths::new(temp.path().join(f.to_string()));
            let wanted =
                ClusterSettings { application: coordination::NAME.to_owned(), ..wanted(f) };
            create(paths.dir(), &wanted).unwrap();
            let cluster = Cluster::load(&paths).unwrap();
            assert_eq!((cluster.lease_clock, cluster.timing.change_cap_ms), (true, 600));
            let last: ClientKeys = load_keys(&paths.client_keys(ClientId(2))).unwrap();
            assert_eq!(
                cluster.sealing_keys[2..],
                [coordination_client::admin::sealing_key(&last.signing)]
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
