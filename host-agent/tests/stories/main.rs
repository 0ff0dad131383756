//! Stories about hosts: whole clusters of them in one thread (see [`testing::hosts`]), and some of
//! real processes.

mod admission;
mod confirmation;
mod copies;
mod disks;
mod erasing;
mod hostile;
mod idle;
mod laps;
mod lease_clock;
mod lines;
mod power;
mod processes;
mod reclaiming;
mod recovery;
mod spreading;
mod sync_first;
mod synced;

use shared_registers::ids::ClientId;
use testing::bodies;
use testing::keys::{order, signing_key};

/// A PROPOSE of batch 1 with one request per entry, each with its MAC for `host`.
fn propose(host: usize, orders: &[(u32, &[u8])]) -> Vec<u8> {
    let orders = orders.iter().zip(1..);
    let orders = orders.map(|((client, payload), count)| order(3, *client, 1, count, payload));
    bodies::propose(host, 1, &orders.collect::<Vec<_>>())
}

/// A PROPOSE of one request of `client`, signed by `signer`.
fn signed(signer: u32, client: u32, payload: &[u8]) -> Vec<u8> {
    let order = order(3, client, 1, 1, payload).signed(&signing_key(ClientId(signer)));
    bodies::propose(0, 1, &[order])
}
