//! What a host and its guest share, and what the hosts of a cluster share with each other.
//!
//! Each server has a trusted *host*, and a *guest* that runs the replica and may be compromised.
//! Guests exchange votes only through the *registers*, append-only logs that the hosts keep. So a
//! guest can neither tell two stories nor take back a vote, and `2f + 1` servers tolerate `f`
//! faulty ones.
//!
//! A *stream* `R_i` is the append-only sequence of records that host `i` admitted from its guest.
//! Every host keeps all `n` streams in its **read file**, which its guest maps read-only. The guest
//! writes its frames to the **write file**, which it maps read-write.
//!
//! The paper has three kinds of record: PROPOSE, ACCEPT and CHANGE. DifATo adds ECHO, a vote in
//! place of an ACCEPT that holds the whole proposal, so that all disks can sync it at the same
//! time.
//!
//! This crate converts between typed values and the bytes in those files. It also provides the
//! authenticated channel that hosts, guests and clients use. Together with `host-agent` it is the
//! trusted computing base. Nothing that a guest can compute for itself belongs here.
//!
//! | module | one job |
//! |---|---|
//! | [`ids`] | identifiers: servers, clients, terms, batches, positions, times |
//! | [`limits`] | every bound, by name |
//! | [`crypto`] | digests, MAC keys, the cluster's id |
//! | [`codec`] | fixed little-endian reading and writing of bytes |
//! | [`order`] | a request, its digest and its MAC |
//! | [`record`] | PROPOSE, ACCEPT, CHANGE, ECHO, and the header that a host stamps on them |
//! | [`checkpoint`] | which checkpoint is stable |
//! | [`words`] | shared memory as atomic words, and rings in it |
//! | [`layout`] | the layout of the two register files |
//! | [`host_side`] | the two files as a host uses them |
//! | [`channel`], [`link`] | authenticated frames over a byte stream; the same over a socket |
//! | [`ticket`] | the key of one connection of a guest |
//! | [`bell`] | the doorbell's socket |
//! | [`cluster`] | `cluster.toml`, key files, and their paths |
//! | [`advice`] | what logs and `difato status` both tell the operator |
//! | [`lines`], `details` | non-blocking log output, and how debug lines name requests and records |
//! | [`memory`] | gives memory back to the system |
//! | [`disk_space`] | keeps files writable on a full disk |
//! | [`canary`] | rules broken on purpose, in the simulator alone |

pub mod advice;
pub mod bell;
pub mod canary;
pub mod channel;
pub mod checkpoint;
pub mod cluster;
pub mod codec;
pub mod crypto;
pub mod details;
pub mod disk_space;
pub mod host_side;
pub mod ids;
pub mod layout;
pub mod limits;
pub mod lines;
pub mod link;
pub mod memory;
pub mod order;
pub mod record;
pub mod ticket;
pub mod words;
