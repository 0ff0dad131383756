//! Tests rules about where things may stand in the sources.

use std::fs;
use std::path::{Path, PathBuf};

/// The path and the code of each Rust file below `folder`, without comments and unit tests.
fn sources(folder: &Path) -> Vec<(PathBuf, String)> {
    let mut all = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.extend(sources(&path));
        } else if path.extension().is_some_and(|it| it == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
            let code = lines.filter(|line| !line.trim_start().starts_with("//"));
            all.push((path, Vec::from_iter(code).join("\n")));
        }
    }
    all
}

fn files_with(folder: &str, words: &[&str]) -> Vec<PathBuf> {
    let all = sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)).into_iter();
    all.filter(|(_, code)| words.iter().any(|word| code.contains(word))).map(|it| it.0).collect()
}

#[test]
fn the_replicas_fields_are_open_to_at_most_15_files() {
    let mut files = files_with("protocol/src", &["impl Replica {"]);
    // The invariants only read the fields, and only for tests.
    files.retain(|file| !file.ends_with("invariants.rs"));
    assert!((1..=15).contains(&files.len()), "give new state a type of its own: {files:#?}");
}

#[test]
fn only_the_origin_handles_the_marks_of_a_clusters_id() {
    let marks = ["_from_the_start(", "_large_mark(", "FirstSettings::read(", "inherit("];
    assert_eq!(files_with("coordination/src/first_settings", &marks).len(), 1);
    for folder in ["src", "tools", "guest-replica/src", "client/src", "coordination/client/src"] {
        let files = files_with(folder, &marks);
        assert!(files.is_empty(), "use `ClusterOrigin` in {files:?}");
    }
}

#[test]
fn the_guest_does_not_use_the_names_that_it_has_for_users_machines() {
    let files = files_with("guest-replica/src", &["::vm", " vm::", "(vm::", "&vm::", " vm}"]);
    assert!(files.is_empty(), "use `machine::boot` in {files:?}");
}

/// The folders with the code of programs and libraries.
const PRODUCTION: [&str; 14] = [
    "bench",
    "client",
    "coordination",
    "examples",
    "guard",
    "guest-replica",
    "host-agent",
    "protocol",
    "python/src",
    "relay",
    "shared-registers",
    "src",
    "tools",
    "vm",
];

/// All correct guests have the same state, so an invariant that fails would stop them all at once.
#[test]
fn only_tests_check_invariants() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut mentions = Vec::new();
    for (path, code) in PRODUCTION.iter().flat_map(|folder| sources(&root.join(folder))) {
        let path = path.strip_prefix(root).unwrap();
        let parts = path.with_extension("");
        if parts.iter().any(|part| part == "tests" || part == "invariants") {
            continue;
        }
        let lines = code.lines().map(str::trim).filter(|line| *line != "mod invariants;");
        let lines = lines.filter(|line| line.contains("invariants"));
        mentions.extend(lines.map(|line| format!("{}: {line}", path.display())));
    }
    // The trait's method and its implementations, which only pass a call on.
    let allowed = [
        "coordination/src/service.rs: fn check_invariants(&self) {",
        "coordination/src/service.rs: invariants::check(self);",
        "guest-replica/src/crashes/noting.rs: fn check_invariants(&self) {",
        "guest-replica/src/crashes/noting.rs: self.inner.check_invariants();",
        "protocol/src/application.rs: fn check_invariants(&self) {}",
    ];
    assert_eq!(mentions, allowed);
}
