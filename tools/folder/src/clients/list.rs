//! `keys/clients.key`: the signed list with the secrets that servers need. Changes go in. The
//! contents of the files for hosts and clients come out.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::io::Read;
use std::path::Path;

use anyhow::Result;
use client::generation::HostSecret;
use protocol::messages;
use protocol::roster::slots::{Notice, Table};
use protocol::roster::{Directory, Roster, SealingKey, slots};
use protocol::signing::SigningKey;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{ClientKeys, Cluster, HostKeys, decode};
use shared_registers::codec::Put;
use shared_registers::crypto::{ClusterId, Digest, MAC_BYTES, PublicKey, Secret};
use shared_registers::ids::{ClientId, ServerId};
use zeroize::Zeroizing;

use crate::creation::secret;
use crate::error::bad_input;
use crate::files::parse_bytes;

/// More than the file has with all clients and rotations.
const MAX_FILE_BYTES: u64 = 64 << 20;
const REQUEST: &[u8] = b"difato request key\0";
const REPLY: &[u8] = b"difato reply key\0";

/// K6: the attachment has the entries of a listen-only client under its id with this bit set. So
/// the list keeps its format, and release 0.7.0 finds no key for that client, and takes it as
/// revoked.
const LISTENER: u32 = 1 << 31;

/// A server, and in a cluster with a plan, that plan's id and the host's secret.
pub type Host<'a> = (ServerId, Option<&'a (ClusterId, HostSecret)>);

/// A client's new secrets. They depend on no earlier key.
pub struct NewKeys {
    /// Only the client's key file holds this.
    signing: Secret,
    /// The request and reply keys derive from this.
    seed: Secret,
    listen_only: bool,
}

impl NewKeys {
    pub fn random(listen_only: bool) -> Result<NewKeys> {
        Ok(NewKeys { signing: secret()?, seed: secret()?, listen_only })
    }

    /// The client's key file in a cluster of `n` servers.
    pub(crate) fn client_file(&self, n: usize) -> ClientKeys {
        let all = |kind| ServerId::all(n).map(|server| derive(&self.seed, kind, server)).collect();
        let (signing, listen_only) = (self.signing.clone(), self.listen_only);
        ClientKeys { signing, orders: all(REQUEST), replies: all(REPLY), listen_only }
    }
}

/// The public key under which the list has the client of this key file.
pub fn listed_key(keys: &ClientKeys) -> PublicKey {
    let own = SigningKey::new(&keys.signing).public();
    if !keys.listen_only {
        return own;
    }
    // K6: guests check signatures with the listed key. It is a hash, so nobody has a signing key
    // for it. It derives from the key file, so commands can still match that file with its entry.
    let hash = Digest::of(&[b"difato listen-only\0", own.bytes()]);
    PublicKey::new(hash.0).expect("a hash is none of the few invalid keys")
}

fn derive(seed: &Secret, kind: &[u8], server: ServerId) -> Secret {
    Secret::new(seed.mac_key().mac(&[kind, &server.0.to_le_bytes()]).0)
}

/// What travels with the list, by client id. No guest gets it.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Attachment {
    seeds: BTreeMap<u32, Secret>,
    /// One for each key that the client was given, oldest first. The entry with [`LISTENER`] has
    /// the public half of that client's present key, from which hosts derive its request keys (G1).
    sealing: BTreeMap<u32, Vec<PublicKey>>,
}

impl Attachment {
    fn digest(&self) -> [u8; 32] {
        Digest::of(&[&Zeroizing::new(messages::encode(self))]).0
    }
}

/// The contents of `keys/clients.key`.
#[derive(Clone, Serialize, Deserialize)]
pub struct ClientList {
    pub roster: Roster,
    attachment: Attachment,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ListFile {
    list: String,
}

impl ClientList {
    /// The list of a cluster without changes.
    pub fn new(client_0: PublicKey) -> ClientList {
        ClientList { roster: Roster::new(client_0), attachment: Attachment::default() }
    }

    /// Reads a list and checks its signature, but not whose cluster it is. `-` is stdin.
    pub fn read(path: &Path) -> Result<ClientList> {
        let mut bytes = Zeroizing::new(Vec::new());
        let mut read = |from: &mut dyn Read| from.take(MAX_FILE_BYTES).read_to_end(&mut bytes);
        let (at, done) = match path == Path::new("-") {
            true => ("stdin".to_owned(), read(&mut io::stdin())),
            false => {
                (path.display().to_string(), File::open(path).and_then(|mut file| read(&mut file)))
            }
        };
        done.map_err(|error| bad_input(format!("cannot read {at}: {error}")))?;
        decode(&bytes)
            .map(Zeroizing::new)
            .map_err(|why| bad_input(format!("cannot read {at}: {why}")))?;
        ClientList::parse(&bytes).ok_or_else(|| {
            bad_input(format!(
                "{at} is damaged or is not a client list; run `difato client apply` with an intact \
                 copy of keys/clients.key"
            ))
        })
    }

    pub fn parse(bytes: &[u8]) -> Option<ClientList> {
        let file: ListFile = parse_bytes(bytes)?;
        let bytes = Zeroizing::new(hex::decode(&*Zeroizing::new(file.list)).ok()?);
        messages::decode(&bytes).ok().filter(|ClientList { roster, attachment }| {
            roster.attachment == attachment.digest() && roster.is_signed_by(&roster.first_signer)
        })
    }

    /// The file's text. Fails if it is too large to be read again.
    pub fn text(&self) -> Result<Zeroizing<String>> {
        let list = Zeroizing::new(hex::encode(&*Zeroizing::new(messages::encode(self))));
        let text = Zeroizing::new(format!(
            "# Version {} of the client list, written by `difato client`. Keep it secret.\n\
             list = \"{}\"\n",
            self.roster.version, *list
        ));
        let full = "the client list would exceed 16 MiB; add or rotate fewer clients";
        ClientList::parse(text.as_bytes()).map(|_| text).ok_or_else(|| bad_input(full.to_owned()))
    }

    /// The next version. `None` revokes a client.
    pub fn changed(
        &self,
        changes: &BTreeMap<u32, Option<NewKeys>>,
        signer: &SigningKey,
    ) -> ClientList {
        let (mut attachment, mut listed) = (self.attachment.clone(), BTreeMap::new());
        for (id, keys) in changes {
            listed.insert(*id, keys.as_ref().map(|keys| listed_key(&keys.client_file(0))));
            attachment.seeds.remove(id);
            attachment.seeds.remove(&(id | LISTENER));
            attachment.sealing.remove(&(id | LISTENER));
            let Some(keys) = keys else { continue };
            let sealing = coordination_client::admin::sealing_key(&keys.signing);
            attachment.sealing.entry(*id).or_default().push(sealing);
            if keys.listen_only {
                attachment.seeds.insert(id | LISTENER, keys.seed.clone());
                let own = SigningKey::new(&keys.signing).public();
                attachment.sealing.insert(id | LISTENER, vec![own]);
            } else {
                attachment.seeds.insert(*id, keys.seed.clone());
            }
        }
        let successor = changes.get(&0).and_then(Option::as_ref);
        let successor = successor.map(|keys| SigningKey::new(&keys.signing));
        let roster = self.roster.changed(&listed, attachment.digest(), signer, successor.as_ref());
        ClientList { roster, attachment }
    }

    /// The sealing keys that `difato client` has given a client, oldest first.
    pub fn sealing_keys(&self, client: u32) -> &[PublicKey] {
        self.attachment.sealing.get(&client).map_or(&[], Vec::as_slice)
    }

    /// Whether the client may only listen (K6).
    pub fn is_listen_only(&self, client: u32) -> bool {
        self.attachment.seeds.contains_key(&(client | LISTENER))
    }

    fn seed(&self, client: u32) -> Option<&Secret> {
        let seeds = &self.attachment.seeds;
        seeds.get(&client).or_else(|| seeds.get(&(client | LISTENER)))
    }

    /// The key file of an added or rotated client that has this signing key.
    pub(crate) fn client_file(&self, client: u32, signing: Secret, n: usize) -> Option<ClientKeys> {
        let (seed, listen_only) = (self.seed(client)?.clone(), self.is_listen_only(client));
        Some(NewKeys { signing, seed, listen_only }.client_file(n))
    }

    /// The contents of `clients.toml`.
    pub fn directory(&self, cluster: &Cluster) -> Directory {
        let clients = self.roster.clients(cluster.clients);
        let keys =
            |client| self.sealing_keys(client).iter().map(move |&key| SealingKey { client, key });
        let has_secrets = !cluster.sealing_keys.is_empty();
        Directory {
            version: self.roster.version,
            clients,
            revoked: (0..clients).filter(|id| self.roster.is_revoked(*id)).collect(),
            sealing: (0..clients).filter(|_| has_secrets).flat_map(keys).collect(),
        }
    }

    /// By server, client 0's request keys, if it was ever rotated.
    pub(crate) fn rotated_keys_of_client_0(&self, n: usize) -> Option<Vec<Secret>> {
        let seed = self.attachment.seeds.get(&0)?;
        Some(ServerId::all(n).map(|server| derive(seed, REQUEST, server)).collect())
    }

    /// The key that a client of the list shares with a host. `None` if it is revoked.
    pub(crate) fn request_key(&self, client: u32, (server, planned): Host<'_>) -> Option<Secret> {
        let listed = self.roster.members.get(&client)?.key?;
        let public = self.sealing_keys(client | LISTENER).first().unwrap_or(&listed);
        match planned {
            // G1: every host has the seeds, so a stolen one must not learn keys from them.
            Some((generation, secret)) => {
                secret.request_key((generation, server), ClientId(client), public)
            }
            None => self.seed(client).map(|seed| derive(seed, REQUEST, server)),
        }
    }

    /// The contents of `keys/host-I.clients`. The host agent's module `clients` gives the format.
    pub(crate) fn host_file(&self, host: Host<'_>, initial: &HostKeys) -> Zeroizing<Vec<u8>> {
        let roster = &self.roster;
        // The slot that the host writes for its guest (K2).
        let table = slots::encode_without_replies(roster.clone());
        let mut file = Zeroizing::new(vec![0; MAC_BYTES]);
        file.put_u32(roster.version);
        for part in [&table, &slots::encode(&Notice::of(roster))] {
            file.put_u32(part.len() as u32);
            file.extend_from_slice(part);
        }
        let mut unchanged = initial.orders.iter().cloned().zip(initial.publics.iter().copied());
        for id in 0..roster.clients(initial.orders.len() as u32) {
            let keys = roster
                .members
                .get(&id)
                .map_or(unchanged.next(), |member| self.request_key(id, host).zip(member.key));
            match keys {
                Some((shared, _)) if self.is_listen_only(id) => {
                    file.extend(shared.bytes().iter().chain(&[0; 32]));
                }
                Some((shared, public)) => file.extend(shared.bytes().iter().chain(public.bytes())),
                None => file.extend([0; 64]),
            }
        }
        let mac = initial.orders[0].mac_key().mac(&[b"difato clients\0", &file[MAC_BYTES..]]);
        file[..MAC_BYTES].copy_from_slice(&mac.0);
        file
    }
}

/// The list from which a host's file was made, unless the file is damaged.
pub(crate) fn roster_in_host_file(file: &[u8]) -> Option<Roster> {
    slots::decode(file.get(MAC_BYTES + 8..)?).map(|table: Table| table.roster)
}
