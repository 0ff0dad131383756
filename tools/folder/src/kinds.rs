//! The one table of the files in a cluster's folder: which are secret, and what takes them along.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use Rule::{
    EndsAtSwitch, Executable, InClientBundle, InServerBundle, Migrated, Offline, RenewedAtSwitch,
    Saved, Secret, State,
};
use coordination_client::key_file;
use shared_registers::cluster::Paths;

/// What holds for a kind of file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    /// Only its owner may read a new one.
    Secret,
    /// A running server writes it. It may be large, and a guest without a wall could make it a
    /// link.
    State,
    /// A user's program (J3).
    Executable,
    InServerBundle,
    InClientBundle,
    /// `migrate --into` copies it, although the saved keys do not have it.
    Migrated,
    /// The file of `cluster save-keys` has it.
    Saved,
    /// The operator's folder does not need it, unless its server runs there.
    Offline,
    /// It belongs to a server of one generation. A switch moves it to `ended`.
    EndsAtSwitch,
    /// A switch replaces it if the next generation has one, in the order of the table.
    RenewedAtSwitch,
}

/// In a path, `#` is the id of a server or a client, and `*` is the rest of a name. The first row
/// that fits counts. Every bundle and every backup also has `cluster.toml`.
#[rustfmt::skip]
const KINDS: &[(&str, &[Rule])] = &[
    ("keys/admin.key",           &[Secret, Saved, Offline]),
    ("keys/next.key",            &[Secret]),
    ("keys/operator.key",        &[Secret, Saved]),
    ("keys/client-#.former.key", &[Secret, InClientBundle, Saved]),
    ("keys/client-#.key",        &[Secret, InClientBundle, Saved]),
    ("clients.toml",             &[InClientBundle, RenewedAtSwitch, Saved]),
    ("server.toml",              &[InServerBundle, RenewedAtSwitch, Saved]),
    ("backups.toml",             &[Secret, InServerBundle, Saved]),
    ("backups/*",                &[Secret]),
    ("cluster.toml",             &[RenewedAtSwitch]),
    ("first-settings",           &[]),
    (".had-*",                   &[]),
    (".restored",                &[]),
    (".migrated-from",           &[]),
    (".unfitted",                &[]),
    ("plan.room",                &[]),
    ("plan.sealed",              &[]),
    ("plan.hosts",               &[]),
    ("plan.toml",                &[Secret]),
    ("plan.backup",              &[Secret]),
    ("saved-keys.toml",          &[]),
    ("machines.toml",            &[Saved]),
    ("catalog.json",             &[Secret]),
    ("catalog.promise",          &[]),
    ("catalog.items",            &[]),
    ("catalog.holders",          &[]),
    ("open-items.json",          &[]),
    ("seen.json",                &[Secret]),
    ("replacing-keys",           &[]),
    ("restart.toml",             &[]),
    ("weak-settings.toml",       &[]),
    ("served-space",             &[]),
    ("etcd-users.toml",          &[]),
    ("seen-users.toml",          &[]),
    ("programs/*",               &[Executable, InServerBundle]),
    ("retired.toml",             &[InServerBundle, EndsAtSwitch]),
    ("keys/host-#.key",          &[Secret, InServerBundle, EndsAtSwitch, Saved, Offline]),
    ("keys/host-#.x25519.key",   &[Secret, InServerBundle, EndsAtSwitch, Saved, Offline]),
    ("keys/guest-#.key",         &[Secret, InServerBundle, EndsAtSwitch, Saved, Offline]),
    ("keys/clients.key",         &[Secret, InServerBundle, Saved]),
    ("keys/host-#.clients",      &[Secret, Migrated, EndsAtSwitch, Offline]),
    ("keys/host-#*",             &[Secret, Migrated, EndsAtSwitch]),
    ("keys/guest-#*",            &[Secret, Migrated, EndsAtSwitch]),
    ("keys/spaces",              &[Secret]),
    ("keys/spaces/*",            &[Secret, InClientBundle, Saved]),
    ("keys/*",                   &[Secret, Migrated]),
    ("registers/#/fresh",        &[Secret, State, InServerBundle]),
    ("registers/#/read",         &[Secret, State, InServerBundle]),
    ("registers/#/write",        &[Secret, State, InServerBundle]),
    ("registers/#/tags",         &[Secret, State, InServerBundle]),
    ("registers/#/program",      &[State, InServerBundle]),
    ("registers/#/continued",    &[State]),
    ("registers/#*",             &[Secret, State, EndsAtSwitch]),
    ("snapshots/#.disk",         &[Secret, State, InServerBundle, EndsAtSwitch]),
    ("snapshots/#/*",            &[Secret, State, InServerBundle]),
    ("snapshots/#*",             &[Secret, State, EndsAtSwitch]),
];

/// The program that reads the second file also needs the first, so both have the same readers.
const COMPANIONS: [(&str, &str); 2] =
    [("keys/host-#.clients", "keys/host-#.key"), ("keys/client-#.former.key", "keys/client-#.key")];

/// The folders in a cluster's folder. Each may be on another disk.
pub(crate) const FOLDERS: [&str; 3] = ["keys", "registers", "snapshots"];

/// A file's row of the table.
#[derive(Clone, Copy)]
pub(crate) struct Kind {
    pattern: &'static str,
    rules: &'static [Rule],
    /// The server or the client whose file it is.
    pub(crate) id: Option<u32>,
}

impl Kind {
    /// `name` is a path in a cluster's folder. An unknown file is secret, and nothing takes it.
    pub(crate) fn of(name: &str) -> Kind {
        let fit = |&(pattern, rules)| Some(Kind { pattern, rules, id: id_in(pattern, name)? });
        KINDS.iter().find_map(fit).unwrap_or(Kind { pattern: "", rules: &[Secret], id: None })
    }

    /// The same for a path that begins with the folder's.
    pub(crate) fn at(paths: &Paths, path: &Path) -> Kind {
        Kind::of(&name_in(paths, path))
    }

    pub(crate) fn is(self, rule: Rule) -> bool {
        self.rules.contains(&rule)
    }

    /// The mode of a new file.
    pub(crate) fn mode(self) -> u32 {
        if self.is(Secret) {
            0o600
        } else if self.is(Executable) {
            0o755
        } else {
            0o644
        }
    }

    /// The file whose owner, group and mode this one gets.
    pub(crate) fn companion(self, paths: &Paths) -> Option<PathBuf> {
        let (_, of) = COMPANIONS.iter().find(|(pattern, _)| *pattern == self.pattern)?;
        Some(paths.dir().join(of.replace('#', &self.id?.to_string())))
    }
}

/// The part of a path after the folder's.
pub(crate) fn name_in(paths: &Paths, path: &Path) -> String {
    let name = path.strip_prefix(paths.dir()).expect("the file is in the folder");
    name.to_string_lossy().into_owned()
}

/// `None` if the name does not fit the pattern. Otherwise its id, if the pattern has one.
fn id_in(pattern: &str, name: &str) -> Option<Option<u32>> {
    let fits = |pattern: &str, name: &str| match pattern.strip_suffix('*') {
        Some(start) => name.strip_prefix(start).is_some_and(|rest| !rest.contains('/')),
        None => pattern == name,
    };
    let Some((before, after)) = pattern.split_once('#') else {
        return fits(pattern, name).then_some(None);
    };
    let name = name.strip_prefix(before)?;
    let (digits, rest) = name.split_at(name.bytes().take_while(u8::is_ascii_digit).count());
    let id = digits.parse().ok().filter(|id: &u32| id.to_string() == digits)?;
    fits(after, rest).then_some(Some(id))
}

/// The fixed names that have a rule, for these servers or clients.
pub(crate) fn names_with(rule: Rule, ids: &BTreeSet<u32>) -> Vec<String> {
    let rows = KINDS.iter().filter(|(it, rules)| rules.contains(&rule) && !it.contains('*'));
    let patterns = rows.map(|(pattern, _)| *pattern);
    // The files without an id come once, with the last one's.
    let last = ids.last().copied().unwrap_or_default();
    let of = |id: u32| {
        let own = patterns.clone().filter(move |it| it.contains('#') || id == last);
        own.map(move |pattern| pattern.replace('#', &id.to_string()))
    };
    ids.range(..last).copied().chain([last]).flat_map(of).collect()
}

/// The entries that have a rule, in the folder, its [`FOLDERS`] and `keys/spaces`, sorted by name.
pub(crate) fn find(paths: &Paths, rule: Rule) -> io::Result<Vec<String>> {
    let may_have = |folder: &&str| {
        KINDS.iter().any(|(pattern, rules)| pattern.starts_with(folder) && rules.contains(&rule))
    };
    let mut names =
        names_in(paths, FOLDERS.into_iter().chain([key_file::FOLDER]).filter(may_have))?;
    names.retain(|name| Kind::of(name).is(rule));
    Ok(names)
}

/// All entries of the folder, of `keys` and of `keys/spaces`, sorted by name.
pub(crate) fn list(paths: &Paths) -> io::Result<Vec<String>> {
    names_in(paths, ["keys", key_file::FOLDER].into_iter())
}

fn names_in<'a>(paths: &Paths, folders: impl Iterator<Item = &'a str>) -> io::Result<Vec<String>> {
    let folders = folders.map(|folder| paths.dir().join(folder));
    let mut names = Vec::new();
    for folder in folders.filter(|folder| folder.exists()).chain([paths.dir().to_owned()]) {
        for entry in fs::read_dir(folder)? {
            names.push(name_in(paths, &entry?.path()));
        }
    }
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use client::directory;
    use shared_registers::ids::{ClientId, ServerId};

    use super::*;
    use crate::{admin, clients, host};

    #[test]
    fn the_table_has_the_paths_that_servers_and_clients_use() {
        let (paths, id, client) = (Paths::new("c"), ServerId(12), ClientId(12));
        let names = |all: &[PathBuf]| Vec::from_iter(all.iter().map(|it| name_in(&paths, it)));
        let of_server = [
            paths.server_toml(),
            crate::daily::settings::path(&paths),
            paths.retired(),
            paths.host_keys(id),
            host::secret_path(&paths, id),
            paths.guest_keys(id),
            clients::list_path(&paths),
            paths.fresh(id),
            paths.read_file(id),
            paths.write_file(id),
            paths.tags(id),
            paths.program_note(id),
            paths.snapshot_disk(id),
        ];
        assert_eq!(names_with(InServerBundle, &[12].into()), names(&of_server));
        let former = directory::former_keys_path(&paths, client);
        let of_client = [former, paths.client_keys(client), directory::path(&paths)];
        assert_eq!(names_with(InClientBundle, &[12].into()), names(&of_client));
        assert!(Kind::at(&paths, &admin::key_path(&paths)).is(Offline));
        assert!(!Kind::at(&paths, &host::next_path(&paths)).is(Migrated));
    }

    #[test]
    fn only_an_exact_name_has_the_rules_of_its_row() {
        assert_eq!(Kind::of("snapshots/7/part-1").id, Some(7));
        for name in ["snapshots/7/../x", "keys/host-07.key", "keys/host-7.key~", "./server.toml"] {
            assert!(!Kind::of(name).is(InServerBundle) && Kind::of(name).is(Secret), "{name}");
        }
    }
}
