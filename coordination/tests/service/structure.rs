//! Each decision has one place in the sources.

use std::fs;
use std::path::Path;

/// The files in `src` that have one of these fragments, sorted.
fn files_with(fragments: &[&str]) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut paths = vec![root.clone()];
    let mut found = Vec::new();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            if fragments.iter().any(|fragment| text.contains(fragment)) {
                found.push(path.strip_prefix(&root).unwrap().display().to_string());
            }
        }
    }
    found.sort();
    found
}

#[test]
fn the_service_asks_for_a_named_rule_and_not_for_its_row() {
    assert_eq!(files_with(&[".is_large"]), ["rules.rs", "service/snapshot.rs"]);
    assert_eq!(
        files_with(&["rules.level", "level_info().level"]),
        ["rules.rs", "service/levels.rs", "service/snapshot.rs"]
    );
}

#[test]
fn only_wire_has_format_bytes_and_decodes_messages() {
    // A format byte is one that UTF-8 never contains. Keys use 0xff for their own purpose.
    let bytes = ["0xc0", "0xc1", "0xf5", "0xf6", "0xf7", "0xfe", "u8 = 0xf"];
    assert_eq!(files_with(&bytes), ["wire/formats.rs"]);
    assert_eq!(files_with(&["parse_message"]), ["codec.rs", "wire/command.rs", "wire/formats.rs"]);
    assert_eq!(files_with(&["u32::MAX -"]), ["wire/objections.rs"]);
}
