//! Lets an operator add and revoke clients while the host runs (K2). The host polls
//! `keys/host-I.clients`, which `difato client` writes. The file has the keys with which the host
//! checks requests, a *table* of clients for its guest, and a *notice* that tells the other hosts
//! which keys this one has.
//!
//! The file is applied whole or not at all, and a running host never takes a lower version, which
//! could bring a revoked key back. The host does not interpret tables and notices. The file is
//! little-endian:
//!
//! ```text
//! MAC of the rest | version u32 | length u32, table | length u32, notice |
//!   per client: request key, public key
//! ```
//!
//! Both keys are zeros if the client is revoked, and only the public key if it may only listen
//! (K6).
//!
//! `docs/internals/protocol` has the rules that labels such as K2 name, and a glossary.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use shared_registers::codec::{Malformed, Reader};
use shared_registers::crypto::{MacKey, PublicKey, Secret};
use shared_registers::layout::read;
use shared_registers::order::OrderKey;

use crate::net::{MappedHost, Net};

/// Identifies one state of a file by its inode and change time. `None` if there is no file.
pub(crate) type Stamp = Option<(u64, i64, i64)>;

/// Whether the file exists, and has changed since the last call with this stamp.
pub(crate) fn has_changed(path: &Path, stamp: &mut Stamp) -> bool {
    let now = fs::metadata(path).ok().map(|file| (file.ino(), file.ctime(), file.ctime_nsec()));
    std::mem::replace(stamp, now) != now && now.is_some()
}

/// The file, and what was last read of it.
pub(crate) struct ClientFile {
    pub(crate) path: PathBuf,
    /// The first request key in the host's key file. It ties the file to this host.
    pub(crate) key: MacKey,
    pub(crate) stamp: Stamp,
    /// The version that was last applied. It never falls.
    pub(crate) version: u32,
}

impl ClientFile {
    /// Reads the file if it has changed. After an error, the earlier keys stay in use.
    pub(crate) fn refresh(&mut self, host: &mut MappedHost, net: &mut Net) -> io::Result<()> {
        if !has_changed(&self.path, &mut self.stamp) {
            return Ok(());
        }
        let why = "it is damaged, outdated or another host's (`difato client apply` rewrites it)";
        self.load(&fs::read(&self.path)?, host, net).map_err(|_| io::Error::other(why))
    }

    fn load(&mut self, file: &[u8], host: &mut MappedHost, net: &mut Net) -> Result<(), Malformed> {
        let (mac, rest) = file.split_first_chunk().ok_or(Malformed)?;
        let mut from = Reader::new(rest);
        let (mut keys, mut listeners) = (Vec::new(), BTreeMap::new());
        let version = from.u32()?;
        if !self.key.verify(&[b"difato clients\0", rest], mac) || version < self.version {
            return Err(Malformed);
        }
        let mut part = || from.u32().and_then(|bytes| from.bytes(bytes as usize));
        let table = part()?;
        let notice = part()?;
        while from.left() > 0 {
            let (secret, public) = (Secret::new(*from.array()?), PublicKey::new(*from.array()?));
            if public.is_none() && *secret.bytes() != [0; 32] {
                listeners.insert(keys.len(), secret.mac_key());
            }
            keys.push(public.map(|public| OrderKey { shared: secret.mac_key(), public }));
        }
        self.version = version;
        host.set_client_keys(keys, listeners);
        // The slots before this one hold the hosts' notices.
        net.for_guest.insert(net.config.hosts.len(), table.to_vec());
        net.notice = (net.notice.0 + 1, notice.to_vec());
        Ok(())
    }
}

/// Copies new tables and notices into the read file, where the guest finds them. Their space is not
/// reserved, so a store through the mapping would kill the process on a full disk, whereas a write
/// only fails. After an error, the next call tries again.
pub(crate) fn publish(net: &mut Net, host: &MappedHost, file: &File) -> io::Result<()> {
    while let Some(slot) = net.for_guest.first_entry() {
        file.write_all_at(slot.get(), host.registers().geometry().client_slot(*slot.key()))?;
        // The lower half of the word has a bit for each written slot. The upper half counts the
        // writes, so that the guest notices when a slot is written again.
        let slot_bit = 1 << slot.remove_entry().0;
        let slots = host.registers().header(read::CLIENT_SLOTS) | slot_bit;
        host.registers().set_header(read::CLIENT_SLOTS, slots.wrapping_add(1 << 32));
    }
    Ok(())
}
