//! Writes the folder of a new cluster: `cluster.toml`, all key files and a marker for each server.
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

use std::path::Path;

use anyhow::{Context, Result, anyhow};
use coordination::first_settings::FirstSettings;
use protocol::roster::GuestPublics;
use protocol::signing::SigningKey;
use shared_registers::cluster::{
    ClientKeys, Cluster, HostKeys, OperatorKeys, Paths, PeerKey, Wall,
};
use shared_registers::crypto::Secret;
use shared_registers::ids::{ClientId, ServerId};
use shared_registers::ticket::operator_key;
use zeroize::Zeroizing;

use crate::new_folder::{add_file, add_keys};
use crate::space_keys::SpaceKeys;
use crate::steps::sync_all;
use crate::{Folder, new_folder, server_settings};

/// The comment at the top of a new `cluster.toml`.
const EXPLANATION: &str = "\
# A DifATo cluster. Every process reads this file when it starts. It holds no secrets.
# After a change, restart all processes. See docs/reference/configuration.md.
#
# Do not change `cluster_id`, `f`, `clients`, `admin_key`, `plan` or the number of [[server]]
# tables: they must match the key files. For other servers, run `difato cluster change`.
# That command also changes `durability`, `retain_*` and `lease_clock`.
# To get more clients, run `difato client add`.
#
# application         What the guests replicate. It must be the same on all servers.
#                     `echo-sized`: replies with the size that the request asks for (benchmarks).
#                     `log`: replies with the order number.
#                     `kv`: a key-value store.
#                     `sha256:DIGEST`: your own program, in the file programs/DIGEST. Change it only
#                     with `difato cluster change --guest`.
# client_auth         How clients authenticate their requests.
#                     `mac`: a MAC for each host. This is fastest. A faulty client can cause a few
#                     sequencer changes, and must sign its requests after that.
#                     `signature`: always a signature. This adds about 0.25 ms to each request.
# guest_keys          `expiring`: guests get a key for each connection from their hosts, which
#                     lasts 90 seconds. Do not change or remove this line.
# lease_clock         Whether hosts measure the time by which an application's leases end.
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
# retain_bytes        How many bytes of payload a guest keeps for listeners. They stay in memory;
#                     read docs/reference/sizing-and-ports.md before you raise these two.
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
# This cluster runs the coordination service. See docs/reference/coordination.md.
# lease_clock         It must stay `true`.
# sealing_keys        The public keys for which clients encrypt secrets, by client id.
# change_cap_ms       The shortest lease is 8 x f x this value, rounded up to seconds.
# max_payload_bytes   It must be at least 4194304.
# retain_*            Nobody can listen in this cluster, so guests need not keep messages.
# first-settings      What the cluster began with. Do not change or remove that line. The file
#                     `first-settings` has a copy. For another capacity, see `difato settings`.

";

/// Creates the folder `dir` with a new cluster in it. `signing` has the clients' signing keys.
/// Its id must be bound to any `first` settings, which name the keys in `spaces`.
pub fn create(
    dir: &Path,
    cluster: &Cluster,
    first: Option<&FirstSettings>,
    (signing, spaces): (&[Secret], &SpaceKeys),
    wall: Wall,
) -> Result<()> {
    new_folder::create(dir, |paths| {
        write_all(paths, cluster, first, signing)?;
        spaces.add_to(paths).context("cannot write the keys of the spaces")?;
        server_settings::write_new(paths, wall).context("cannot write server.toml")?;
        sync_all(paths.dir(), cluster.clients as usize)
            .context("cannot sync the new cluster to its disk")
    })
}

fn write_all(
    paths: &Paths,
    cluster: &Cluster,
    first: Option<&FirstSettings>,
    signing: &[Secret],
) -> Result<()> {
    let description = toml::to_string_pretty(cluster).context("cannot write cluster.toml")?;
    let path = paths.cluster_toml();
    let more =
        if cluster.application == coordination::NAME { COORDINATION_EXPLANATION } else { "" };
    let first = first.map(|line| format!("{line}\n")).unwrap_or_default();
    add_file(paths, &path, format!("{EXPLANATION}{more}{first}{description}").as_bytes())
        .with_context(|| format!("cannot write {}", path.display()))?;
    let n = cluster.n();
    let clients = cluster.clients as usize;
    let orders = secret_table(n, clients)?;
    // No server uses these keys, but clients of release 0.7.0 refuse a key file without the line.
    let replies = secret_table(n, clients)?;
    let publics: Vec<_> = signing.iter().map(|seed| SigningKey::new(seed).public()).collect();
    for (server, links) in ServerId::all(n).zip(pairwise_secrets(n)?) {
        let orders = orders[server.index()].clone();
        let host = HostKeys { orders, publics: publics.clone(), links };
        add_keys(paths, &paths.host_keys(server), &host)?;
        mark_fresh(paths, server)?;
    }
    for client in (0..cluster.clients).map(ClientId) {
        let of_all_servers =
            |keys: &[Vec<Secret>]| keys.iter().map(|keys| keys[client.index()].clone()).collect();
        let keys = ClientKeys {
            signing: signing[client.index()].clone(),
            orders: of_all_servers(&orders),
            replies: of_all_servers(&replies),
            listen_only: false,
        };
        add_keys(paths, &paths.client_keys(client), &keys)?;
    }
    for server in ServerId::all(n) {
        add_keys(paths, &paths.guest_keys(server), &GuestPublics::new(publics.clone()))?;
    }
    let mut folder = Folder::lock(paths.dir())?;
    let key = folder.make_admin_key()?;
    folder.edit(|text| text.set_admin_key(&key))?;
    let operator = orders.iter().map(|keys| operator_key(&keys[0].mac_key())).collect();
    add_keys(paths, &paths.operator_keys(), &OperatorKeys { replies: operator })
}

/// Marks a server whose register files were never created (R6). Its first start removes the marker.
/// After that, missing files count as lost.
pub(crate) fn mark_fresh(paths: &Paths, server: ServerId) -> Result<()> {
    let mark = paths.fresh(server);
    // `server export` does not trust an empty marker.
    add_file(paths, &mark, b"This server has never started.\n")
        .with_context(|| format!("cannot write {}", mark.display()))
}

/// Fresh secrets, by server and then by client.
pub fn secret_table(servers: usize, clients: usize) -> Result<Vec<Vec<Secret>>> {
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
pub fn secret() -> Result<Secret> {
    let mut bytes = Zeroizing::new([0; 32]);
    random(&mut *bytes)?;
    Ok(Secret::new(*bytes))
}

pub fn random(bytes: &mut [u8]) -> Result<()> {
    getrandom::fill(bytes)
        .map_err(|error| anyhow!("cannot get random bytes from the system: {error}"))
}
