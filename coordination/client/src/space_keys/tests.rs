//! The switch to the next key (S14), with its canaries.

use std::os::unix::fs::PermissionsExt;

use super::*;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Canary {
    /// A process takes whatever its files say now.
    GoesBack,
    /// A later process does not look for `NAME.ID.used`.
    IgnoresMark,
    /// Any newer id makes a client take its next key.
    AnyName,
}

/// The rule gets a client with a present and a next key, and the id of the next one.
fn holds_only_without(canary: Canary, rule: fn(&SpaceKeys, KeyId) -> bool) {
    for canary in [None, Some(canary)] {
        let folder = tempfile::tempdir().unwrap();
        let paths = Paths::new(folder.path());
        fs::create_dir_all(folder.path().join(key_file::FOLDER)).unwrap();
        let store = |path: std::path::PathBuf, counter| {
            let file = KeyFile::generate("s", counter).unwrap();
            fs::write(&path, file.to_text()).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            file.id
        };
        store(key_file::path(&paths, "s"), 1);
        let next = store(key_file::next_path(&paths, "s"), 2);
        let keys = SpaceKeys { canary, ..SpaceKeys::load_from(&paths, Beginning::Plain) };
        assert_eq!(rule(&keys, next), canary.is_none());
    }
}

#[test]
fn s14_a_process_never_goes_back() {
    holds_only_without(Canary::GoesBack, |keys, next| {
        keys.switch_to("s", next).unwrap();
        fs::remove_file(key_file::used_path(&keys.paths, "s", next)).unwrap();
        id_of(&keys.read_again("s").unwrap()) == Some(next)
    });
}

#[test]
fn s14_a_later_process_is_blocked_if_the_used_key_is_missing() {
    holds_only_without(Canary::IgnoresMark, |keys, next| {
        keys.switch_to("s", next).unwrap();
        [key_file::next_path(&keys.paths, "s"), key_file::path(&keys.paths, "s")].iter().all(
            |path| {
                fs::remove_file(path).unwrap();
                matches!(keys.read("s"), Err(Error::SpaceKey { .. }))
            },
        )
    });
}

#[test]
fn s14_a_client_switches_only_to_the_named_key() {
    holds_only_without(Canary::AnyName, |keys, next| {
        keys.switch_to("s", KeyFile::generate("s", next.counter).unwrap().id).unwrap();
        id_of(&keys.get("s").unwrap()) != Some(next)
    });
}
