//! The fuzz targets, as plain functions.
//!
//! Each function turns arbitrary bytes into an attack and panics if an invariant breaks. Examples
//! are a decoder that accepts a second encoding, a queue that exceeds its bound, and a record that
//! no guest may write.
//!
//! `cargo fuzz` calls the functions with coverage-guided input. `cargo test` calls them with the
//! committed corpus, mutated copies of it and random bytes. To turn a finding into a regression
//! test, copy its file into `tests/fuzz/corpus/`.
//!
//! | module | subject |
//! |---|---|
//! | `decoders` | payload network messages, records, `cluster.toml`, key files |
//! | `channel` | the authenticated channel, during and after the handshake |
//! | `handshake` | the start of a connection to a guest |
//! | `files` | both register files, with arbitrary words |
//! | `host` | a host, against its guest, peer frames and restarts |
//! | `guests` | two correct guests on real hosts, against a third, clients and the network |
//! | `session`, `listener` | the two sides of a client, against server messages |
//! | `snapshots` | snapshots and their transfer |
//! | `guest_replica::fuzzing` | a guest's disk, with the right digests over any index |
//! | `coordination` | the coordination service, beside a twin that is restored from snapshots |
//! | `etcd_files` | etcd's snapshot files |
//! | `etcd` | the etcd API: protobuf, JSON, the framing of gRPC, the repair of `:authority` |
//! | `relay_frames` | the relay of a virtual machine's connections |
//! | `drafts` | helpers for nearly valid bodies and requests |
//!
//! The stateful targets parse their input as a sequence of actions, using `arbitrary`. A small
//! change to the bytes is then a small change to the scenario.

#![forbid(unsafe_code)]

mod channel;
mod coordination;
mod decoders;
mod drafts;
mod etcd;
mod etcd_files;
mod files;
mod guests;
mod handshake;
mod host;
mod listener;
mod relay_frames;
mod session;
mod snapshots;

use arbitrary::{Arbitrary, Unstructured};

/// A target's name and function. The name is also the name of its corpus folder.
pub type Target = (&'static str, fn(&[u8]));

/// All targets.
pub const TARGETS: &[Target] = &[
    ("to_server", decoders::to_server),
    ("to_client", decoders::to_client),
    ("record", decoders::record),
    ("cluster_toml", decoders::cluster_toml),
    ("key_file", decoders::key_file),
    ("channel", channel::run),
    ("handshake", handshake::run),
    ("read_file", files::read_file),
    ("write_file", files::write_file),
    ("peer_frame", host::peer_frame),
    ("host", host::run),
    ("replica", guests::run),
    ("client_session", session::run),
    ("listener", listener::run),
    ("snapshot", snapshots::snapshot),
    ("fetch", snapshots::fetch),
    ("disk", |bytes| _ = guest_replica::fuzzing::run(bytes)),
    ("coordination", coordination::run),
    ("etcd_protobuf", etcd::protobuf),
    ("etcd_json", etcd::json),
    ("etcd_grpc", etcd::grpc),
    ("etcd_authority", etcd::authority),
    ("etcd_snapshot", etcd_files::run),
    ("relay_frames", relay_frames::run),
];

/// Runs the target with this name.
///
/// # Panics
///
/// If the target does not exist, or if the input breaks an invariant.
pub fn run(name: &str, bytes: &[u8]) {
    let target = TARGETS.iter().find(|(known, _)| *known == name);
    let (_, body) = target.unwrap_or_else(|| panic!("there is no target {name}"));
    body(bytes);
}

/// Maximum number of actions in a scenario. Longer scenarios are slow and add nothing.
const MAX_ACTS: usize = 400;

/// Parses actions from `bytes` until the input ends.
fn acts<'a, A: Arbitrary<'a>>(bytes: &mut Unstructured<'a>, mut each: impl FnMut(A)) {
    for _ in 0..MAX_ACTS {
        if bytes.is_empty() {
            return;
        }
        match A::arbitrary(bytes) {
            Ok(act) => each(act),
            Err(_) => return,
        }
    }
}
