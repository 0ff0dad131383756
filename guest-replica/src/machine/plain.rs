//! A guest and its relay as plain processes, without a machine or a wall. A socket pair is their
//! port. This lets a benchmark measure the relay alone.

use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::rc::Rc;

use relay::{Inside, Outside};

use super::relaying::carry;
use crate::error::GuestError;
use crate::setup::Setup;
use crate::supply::Supply;
use crate::{Options, built_in, guest, signals};

/// As [`crate::run`], with all connections on the `port`.
pub fn run_guest(options: &Options, mut port: UnixStream) -> Result<(), GuestError> {
    let (stop, mut setup) = (signals()?, Setup::load(&options.dir, options.id)?);
    // There is no guard to send the first byte.
    let relay = port.write_all(&[1]).and_then(|()| Inside::start(OwnedFd::from(port).into()));
    let relay = relay.map_err(GuestError::system("reach the relay"))?;
    setup.supply = Rc::new(Supply::Relayed(setup.supply, Rc::new(relay)));
    let make = built_in::select(&setup)?;
    guest::run(setup, make, stop)
}

/// Relays for the guest at the other end of the `port`, until that ends.
pub fn run_relay(options: &Options, port: UnixStream) -> Result<(), GuestError> {
    let (stop, setup) = (signals()?, Setup::load(&options.dir, options.id)?);
    let outside = Outside::new().map_err(GuestError::system("create an epoll instance"))?;
    carry(outside, &setup, port, stop).map(drop)
}
