//! Notices that QEMU has paused a machine after an error of KVM (X16).
//!
//! QEMU does not exit after such an error. It prints it, and waits for a debugger. The relay would
//! need a minute to call that machine silent (X5), so the guard looks for the error in the log.
//!
//! The guest's console goes into the same log. A guest that prints such a line ends only its own
//! machine, as it could by powering off.
//!
//! `docs/internals/protocol` has the rules that labels such as X16 name, and a glossary.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// How QEMU's lines about these errors begin. The last two begin the dump of registers that follows
/// each error. They count too, because the error itself may land in a half-written console line.
const BEGINNINGS: [&str; 6] = [
    "KVM internal error",
    "KVM: entry failed",
    "KVM: unknown exit",
    "error: kvm run failed",
    "RAX=",
    "EAX=",
];

/// Whether the log of one run has shown an error of KVM. The thread that copies the log and the
/// thread that owns QEMU each have a clone.
#[derive(Clone, Default)]
pub(crate) struct KvmErrors(Arc<AtomicBool>);

impl KvmErrors {
    /// Only the beginning counts, because a correct guest may quote a client later in a line.
    pub(crate) fn look_at(&self, line: &[u8]) {
        if BEGINNINGS.iter().any(|beginning| line.starts_with(beginning.as_bytes())) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn has_seen_one(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
