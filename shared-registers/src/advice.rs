//! Advice for the operator that hosts, guests and `difato status` all give. It is worded in one
//! place, so that the logs and the status never recommend different cures. The disks of all servers
//! may fill together, so advice about a full disk must never suggest removing a server's files
//! (R11).
//!
//! `docs/internals/protocol` has the rules that labels such as R11 name, and a glossary.

use std::fs;

use crate::cluster::{Cluster, Paths, decode};

/// What follows from a missing `durability` line, and what to do.
pub const SET_DURABILITY: &str = "the default is `process`, in which a power failure of more than \
    f servers can grant a lock twice; stop the cluster and set `durability = \"disk\"` under \
    [limits]";

/// R11: what to do about a server that a full disk has stopped.
pub const FREE_SPACE: &str =
    "free some space, but keep this server's files; it then continues with all its records";

/// A warning if the coordination service runs with a durability that nobody has chosen. That
/// service grants locks, and with the default a power failure can lose a grant. An explicit
/// `process` is the operator's choice, and gets no warning.
pub fn unset_durability(paths: &Paths, cluster: &Cluster) -> Option<String> {
    unset_durability_in(&decode(&fs::read(paths.cluster_toml()).ok()?).ok()?, paths, cluster)
}

/// As [`unset_durability`], for a caller that has the `text` of `cluster.toml`.
pub fn unset_durability_in(text: &str, paths: &Paths, cluster: &Cluster) -> Option<String> {
    let path = paths.cluster_toml();
    // `cluster` has the default filled in, so only the text shows whether the line is there.
    let settings = toml::from_str::<toml::Table>(text).ok()?;
    let unset = settings.get("limits").and_then(|limits| limits.get("durability")).is_none();
    let warning = || format!("{} has no `durability` line: {SET_DURABILITY}", path.display());
    (unset && cluster.application == "coordination").then(warning)
}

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
