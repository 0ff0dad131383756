//! Advice for the operator that hosts, guests and `difato status` all give. It is worded in one
//! place, so that the logs and the status never recommend different cures. The disks of all servers
//! may fill together, so advice about a full disk must never suggest removing a server's files
//! (R11).
//!
//! `docs/internals/protocol` has the rules that labels such as R11 name, and a glossary.

/// R11: what to do about a server that a full disk has stopped.
pub const FREE_SPACE: &str =
    "free some space, but keep this server's files; it then continues with all its records";

/// The end of a message about a recovery that waits for the `absent` hosts, one bit each. A
/// recovering host needs an answer from every host that is not retired (R6). The text is empty if
/// no host is absent.
pub fn start_or_retire(absent: u64) -> String {
    let advice = |id| {
        let command = format!("difato retire --dir DIR --id {id}");
        format!(" (start host {id}; only if it is gone for good, run `{command}`)")
    };
    (0..u64::BITS).filter(|id| absent >> id & 1 == 1).map(advice).collect()
}
