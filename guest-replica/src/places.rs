//! Resolves the payload addresses in `cluster.toml` to socket addresses. Background threads keep
//! resolving host names while the guest runs. The name server may start after this process, and a
//! replacement machine has a new address. They also notice when `difato server move` has changed
//! the address of another guest.

use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use shared_registers::cluster::{Cluster, Paths, names};
use shared_registers::ids::ServerId;

use crate::error::GuestError;
use crate::limits::NAMES_POLL_MS;

/// How often `cluster.toml` is checked for a change.
const MOVES_POLL: Duration = Duration::from_secs(1);

/// The currently known addresses of all guests.
pub(crate) struct Places(Arc<Mutex<Vec<SocketAddr>>>);

/// A handle to the current address of one guest.
#[derive(Clone)]
pub(crate) struct Place {
    all: Arc<Mutex<Vec<SocketAddr>>>,
    id: ServerId,
}

impl Place {
    /// The current address, or an unreachable placeholder while the name is unresolved.
    pub(crate) fn address(&self) -> SocketAddr {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)[self.id.index()]
    }
}

impl Places {
    /// Starts resolving. Block signals before calling this, so that only the main thread gets them.
    pub(crate) fn look_up(paths: &Paths, cluster: &Cluster, me: ServerId) -> Places {
        let all = Arc::new(Mutex::new(configured(cluster)));
        let (known, paths, cluster) = (Arc::downgrade(&all), paths.clone(), cluster.clone());
        thread::spawn(move || follow(&known, &paths, &cluster, me));
        Places(all)
    }

    pub(crate) fn of(&self, id: ServerId) -> Place {
        Place { all: self.0.clone(), id }
    }
}

fn configured(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.servers.iter().map(|server| server.payload).collect()
}

/// Keeps `known` up to date for as long as it exists.
fn follow(known: &Weak<Mutex<Vec<SocketAddr>>>, paths: &Paths, cluster: &Cluster, me: ServerId) {
    let set = |id: ServerId, address| {
        if let Some(known) = known.upgrade() {
            known.lock().unwrap_or_else(PoisonError::into_inner)[id.index()] = address;
        }
    };
    let (mut places, mut version) = (configured(cluster), None);
    let mut found = names::look_up(places.clone());
    while known.strong_count() > 0 {
        match found.recv_timeout(MOVES_POLL) {
            Ok((id, Ok(address))) => set(id, address),
            Ok((_, Err(why))) => tracing::warn!("{why}"),
            Err(RecvTimeoutError::Timeout) => {}
            // There are no names.
            Err(RecvTimeoutError::Disconnected) => thread::sleep(MOVES_POLL),
        }
        let file = paths.cluster_toml().metadata().ok();
        let current = file.map(|file| (file.ino(), file.len(), file.modified().ok()));
        if std::mem::replace(&mut version, current) == current {
            continue;
        }
        let Some(new) = Cluster::load(paths).ok().filter(|new| new.id() == cluster.id()) else {
            continue;
        };
        for (id, place) in ServerId::all(cluster.n()).zip(configured(&new)) {
            if id != me && std::mem::replace(&mut places[id.index()], place) != place {
                tracing::info!("guest {id} has moved to {}", names::to_text(&place));
                set(id, place);
                found = names::look_up(places.clone());
            }
        }
    }
}

/// Waits until the address of `place` is known. Returns `false` if `stop` can be read first.
pub(crate) fn find(place: &Place, stop: impl AsFd) -> Result<bool, GuestError> {
    while names::name_of(&place.address()).is_some() {
        let mut stop = [PollFd::new(stop.as_fd(), PollFlags::POLLIN)];
        match poll(&mut stop, PollTimeout::from(NAMES_POLL_MS)) {
            Ok(0) | Err(Errno::EINTR) => {}
            Ok(_) => return Ok(false),
            Err(error) => return Err(GuestError::system("wait for name resolution")(error.into())),
        }
    }
    Ok(true)
}
