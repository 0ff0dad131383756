//! Keeps the network addresses of a cluster's guests, the processes that serve clients, up to date.
//!
//! `cluster.toml` may give host names. Resolving them once would not do: the name server may start
//! after this process, and a replacement machine has a new address. A lookup can also be slow, and
//! asking for an address must never wait for one. So background threads keep resolving the names
//! while the guest runs. They also notice when `difato server move` has changed the address of
//! another guest in the file.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use shared_registers::cluster::{Cluster, Paths, names};
use shared_registers::ids::ServerId;

use crate::{Level, Log};

/// How often `cluster.toml` is checked for a change.
const MOVES_POLL: Duration = Duration::from_secs(1);

/// The currently known addresses of all guests, by server id. A name that is not resolved yet has a
/// placeholder address, which is never handed out.
pub(crate) struct Places(Arc<Mutex<Vec<SocketAddr>>>);

impl Places {
    /// Starts the background threads, which end after the `Places` is dropped.
    pub(crate) fn look_up(
        paths: &Paths,
        cluster: &Cluster,
        me: ServerId,
        mut log: impl FnMut(Level, &str) + Send + 'static,
    ) -> Places {
        let all = Arc::new(Mutex::new(configured(cluster)));
        let known = Arc::downgrade(&all);
        let paths = paths.clone();
        let cluster = cluster.clone();
        thread::spawn(move || follow(&known, &paths, &cluster, me, &mut log));
        Places(all)
    }

    /// The address of a guest, once its name is resolved.
    pub(crate) fn of(&self, id: ServerId) -> Option<SocketAddr> {
        let address = *self.0.lock().unwrap_or_else(PoisonError::into_inner).get(id.index())?;
        names::name_of(&address).is_none().then_some(address)
    }
}

fn configured(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.servers.iter().map(|server| server.payload).collect()
}

/// Keeps `known` up to date for as long as it exists.
fn follow(
    known: &Weak<Mutex<Vec<SocketAddr>>>,
    paths: &Paths,
    cluster: &Cluster,
    me: ServerId,
    log: &mut Log<'_>,
) {
    let set = |id: ServerId, address| {
        if let Some(known) = known.upgrade() {
            known.lock().unwrap_or_else(PoisonError::into_inner)[id.index()] = address;
        }
    };
    let mut places = configured(cluster);
    let mut version = None;
    let mut found = names::look_up(places.clone());
    while known.strong_count() > 0 {
        match found.recv_timeout(MOVES_POLL) {
            Ok((id, Ok(address))) => set(id, address),
            Ok((_, Err(why))) => log(Level::Warn, &why),
            Err(RecvTimeoutError::Timeout) => {}
            // No address is a name, so no thread resolves any, and the channel does not wait.
            Err(RecvTimeoutError::Disconnected) => thread::sleep(MOVES_POLL),
        }
        let file = paths.cluster_toml().metadata().ok();
        let current = file.map(|file| (file.ino(), file.len(), file.modified().ok()));
        let is_unchanged = std::mem::replace(&mut version, current) == current;
        if is_unchanged {
            continue;
        }
        // A file that is broken, or that describes another cluster, says nothing about our peers.
        let Some(new) = Cluster::load(paths).ok().filter(|new| new.id() == cluster.id()) else {
            continue;
        };
        for (id, place) in ServerId::all(cluster.n()).zip(configured(&new)) {
            // This guest's own address is not followed, because its listener is bound already.
            if id != me && std::mem::replace(&mut places[id.index()], place) != place {
                log(Level::Info, &format!("guest {id} has moved to {}", names::to_text(&place)));
                set(id, place);
                found = names::look_up(places.clone());
            }
        }
    }
}
