//! Resolves the payload addresses in `cluster.toml` to socket addresses. Background threads keep
//! resolving host names while the guest runs. The name server may start after this process, and a
//! replacement machine has a new address.

use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use shared_registers::cluster::names;
use shared_registers::ids::ServerId;

use crate::error::GuestError;
use crate::limits::NAMES_POLL_MS;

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
    pub(crate) fn look_up(places: Vec<SocketAddr>) -> Places {
        let all = Arc::new(Mutex::new(places.clone()));
        let known = Arc::downgrade(&all);
        if places.iter().any(|place| names::name_of(place).is_some()) {
            let found = names::look_up(places);
            thread::spawn(move || {
                for (id, address) in found {
                    let Some(known) = known.upgrade() else { return };
                    match address {
                        Ok(address) => {
                            known.lock().unwrap_or_else(PoisonError::into_inner)[id.index()] =
                                address;
                        }
                        Err(why) => tracing::warn!("{why}"),
                    }
                }
            });
        }
        Places(all)
    }

    pub(crate) fn of(&self, id: ServerId) -> Place {
        Place { all: self.0.clone(), id }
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
