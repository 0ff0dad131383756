//! Tests clusters whose guests are real virtual machines on their own networks. They must order
//! requests, survive the loss of a machine, and confine an attacker with root to that machine.
//!
//! Except for [`usage`] and one test in [`units`], these tests are ignored by default. They need
//! root, QEMU, and the images from `vm/build-image` and `tests/vm/build-intruder`. `.ci/run vm`
//! runs them, but those that take minutes are in `vm-failures`. To run them yourself:
//!
//! ```text
//! vm/build-image && tests/vm/build-intruder --image target/vm-image --out target/vm-intruder
//! cargo test -p difato --test vm -- --ignored --nocapture --test-threads 1
//! ```
//!
//! | variable | what it says |
//! |---|---|
//! | `DIFATO_VM_IMAGE` | where the image is [default: `target/vm-image`] |
//! | `DIFATO_VM_INTRUDER` | where the intruder's is [default: `target/vm-intruder`] |
//! | `DIFATO_VM_ACCEL` | `kvm`, `tcg` or `auto` [default: `tcg`] |

mod break_in;
mod firewall;
mod host;
mod machines;
mod network;
mod power;
mod rejuvenate;
mod run_guest;
mod trial;
mod units;
mod usage;
