//! Turns a new cluster of the coordination service into one that began at a lower level.
//!
//! `cluster init` makes only clusters at the highest level. Tests of `finish-upgrade`, and of what
//! commands do before it, need the others too. The id and the first settings choose the rules, so
//! it is enough to rewrite those before the first start.

use std::fs;
use std::path::Path;

use coordination::first_settings::{COPY, ClusterOrigin};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::crypto::ClusterId;

use super::Folder;

/// Lets the service of the cluster in `dir` begin at `level`. Level 0 has the large limits, but no
/// capacity. No server may have started yet.
pub fn begin_at_level(dir: &Path, level: u32) {
    let paths = Paths::new(dir);
    let origin = ClusterOrigin::of(Cluster::load(&paths).expect("it is new").id());
    let text = fs::read_to_string(paths.cluster_toml()).expect("it is there");
    let first = origin.first_settings(&text).expect("they are intact");
    let mut first = first.expect("only the coordination service has levels");
    assert!(level >= 2 || first.keys.is_none(), "encryption needs level 2");
    let old_line = format!("{first}\n");
    first.level = level;
    let first = (level > 0).then_some(first);
    let new_line = first.as_ref().map(|first| format!("{first}\n")).unwrap_or_default();
    let lower = origin.with_service(first.as_ref());
    let text = text.replace(&old_line, &new_line);
    let text = text.replace(&digits(origin.id()), &digits(lower.id()));
    match lower.copy_from(&text) {
        Some(copy) => fs::write(dir.join(COPY), copy).expect("room for it"),
        None => fs::remove_file(dir.join(COPY)).expect("it is there"),
    }
    fs::write(paths.cluster_toml(), text).expect("room for it");
}

fn digits(id: ClusterId) -> String {
    id.0.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Folder {
    /// See [`begin_at_level`].
    pub fn begin_at_level(&self, level: u32) {
        begin_at_level(&self.dir, level);
    }

    /// Lets the service begin at level 0, and with the small limits of release 0.2.
    pub fn begin_with_small_limits(&self) {
        self.begin_at_level(0);
        // The mark of the large limits comes just before the last eight bytes of the id.
        let mut id = self.description().id();
        id.0[16..24].fill(0);
        self.set("cluster_id", &format!("{:?}", digits(id)));
        self.set("max_payload_bytes", "2097152");
    }
}
