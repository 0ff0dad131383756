//! Tests that the sources keep the layers which the crate's documentation names.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// From the top. All other modules are below these.
const LAYERS: [&str; 6] = ["commands", "local", "final_check", "catch_up", "health", "remote"];
/// These may use other commands.
const DISPATCHERS: [&str; 5] = [
    "commands/demo",
    "commands/replace_keys",
    "commands/server.rs",
    "commands/server/args.rs",
    "commands/backup/restore.rs",
];
/// Calls that belong in `cluster-folder`, each with what to use in its place.
const BANNED: [(&str, &str); 7] = [
    ("Flock", "Folder::lock"),
    ("flock(", "Folder::lock"),
    ("rename(", "a method of LockedFolder"),
    (".persist", "a method of LockedFolder"),
    ("fs::write(", "a method of LockedFolder"),
    ("File::create", "a method of LockedFolder"),
    ("fs::remove_", "a method of LockedFolder"),
];
/// These mark the demo's temporary folder, and rotate logs.
const MAY_WRITE: [&str; 2] = ["commands/demo/liar.rs", "local/supervisor/log.rs"];

fn source(name: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(name)
}

/// The name and the code of each file below `folder`, without comments and tests.
fn files(folder: &str) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for entry in fs::read_dir(source(folder)).unwrap() {
        let name = format!("{folder}{}", entry.unwrap().file_name().display());
        if source(&name).is_dir() {
            all.extend(files(&format!("{name}/")));
        } else if name.ends_with(".rs") && name != "layers.rs" {
            let text = fs::read_to_string(source(&name)).unwrap();
            let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
            let code = lines.filter(|line| !line.trim_start().starts_with("//"));
            all.push((name, Vec::from_iter(code).join("\n")));
        }
    }
    all
}

/// The modules that follow `prefix`, alone or in braces.
fn modules_after<'a>(code: &'a str, prefix: &str) -> BTreeSet<&'a str> {
    let lists = code.split(prefix).skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(list) => list.split(';').next().unwrap().split(',').collect(),
        None => vec![rest],
    });
    let ends_name = |c: char| !c.is_alphanumeric() && c != '_';
    lists.filter_map(|it| it.trim().split(ends_name).next()).filter(|it| !it.is_empty()).collect()
}

/// What a file imports although it must not.
fn forbidden<'a>(name: &str, code: &'a str) -> Vec<&'a str> {
    let path = Vec::from_iter(name.trim_end_matches(".rs").split('/'));
    let depth = |module: &str| LAYERS.iter().position(|it| *it == module).unwrap_or(LAYERS.len());
    let mut from_root = modules_after(code, "crate::");
    from_root.extend(modules_after(code, &"super::".repeat(path.len())));
    // A re-exported name would hide its layer.
    from_root.retain(|it| depth(it) < depth(path[0]) || !source(&format!("{it}.rs")).exists());
    if let ["commands", own, ..] = path[..]
        && !DISPATCHERS.iter().any(|it| name.starts_with(it))
    {
        let mut commands = modules_after(code, "commands::");
        commands.extend(modules_after(code, &"super::".repeat(path.len() - 1)));
        let is_other = |it: &&str| *it != own && source(&format!("commands/{it}.rs")).exists();
        from_root.extend(commands.into_iter().filter(is_other));
    }
    Vec::from_iter(from_root)
}

#[test]
fn imports_point_only_downwards_and_no_command_imports_another() {
    let all = files("");
    assert!(all.len() > 100);
    let found = all.iter().map(|(name, code)| (name, forbidden(name, code)));
    assert_eq!(Vec::from_iter(found.filter(|(_, it)| !it.is_empty())), []);
}

#[test]
fn each_way_to_write_a_wrong_import_is_noticed() {
    for (name, code, module) in [
        ("health/lost.rs", "use crate::{output, local};", "local"),
        ("output.rs", "super::health::check()", "health"),
        ("commands/up.rs", "use crate::commands::{init, up};", "init"),
        ("commands/up.rs", "use crate::init::run;", "init"),
        ("commands/up/start.rs", "use super::super::init;", "init"),
    ] {
        assert_eq!(forbidden(name, code), [module], "{code}");
    }
}

#[test]
fn no_command_writes_renames_or_locks_a_file_by_itself() {
    for (name, code) in
        files("").into_iter().filter(|(name, _)| !MAY_WRITE.contains(&name.as_str()))
    {
        for (call, instead) in BANNED {
            assert!(!code.contains(call), "{name} has `{call}`; use {instead}");
        }
    }
}
