//! Creates and edits a test cluster's folder: `cluster.toml`, keys, and the files that its
//! processes write.

use std::collections::{BTreeSet, VecDeque};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;
use std::time::Duration;

use client::admin::StatusError;
use protocol::messages::Status;
use serde::Serialize;
use shared_registers::cluster::{
    Cluster as Description, OperatorKeys, Paths, ServerAddresses, load_keys,
};
use shared_registers::ids::{ClientId, ServerId};
use tempfile::TempDir;

use super::clients::runtime;
use super::command::{CommandLine, CommandOutput};
use super::{path, print_reproduction_on_failure};
use crate::keys::{self, CLUSTER};

/// The timeout for a status query.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Lines of each log that a failure prints.
const LOG_LINES: usize = 20;

/// Returns unique addresses for the trusted and the payload network. They use this process's own
/// loopback addresses, and ports below the ephemeral range. Probing for a free port would not do,
/// because another program could take it while a server restarts.
pub(super) fn addresses(n: usize) -> [Vec<String>; 2] {
    static NEXT: AtomicU16 = AtomicU16::new(10_000);
    let process = std::process::id();
    let network = format!("127.{}.{}", 1 + process / 250 % 250, process % 250);
    let one = || {
        let port = NEXT.fetch_add(1, Ordering::Relaxed);
        (1..=n).map(|server| format!("{network}.{server}:{port}")).collect()
    };
    [one(), one()]
}

/// A cluster's folder. A test that fails prints the ends of its logs.
pub struct Folder {
    /// The path of `difato`.
    program: Option<&'static str>,
    temp: TempDir,
    /// Where it is.
    pub dir: PathBuf,
}

impl Folder {
    /// The folder `dir` of a cluster, in `temp`. `program` is the path of `difato`.
    pub fn existing(program: &'static str, temp: TempDir, dir: impl AsRef<Path>) -> Folder {
        print_reproduction_on_failure();
        let dir = temp.path().join(dir);
        Folder { program: Some(program), temp, dir }
    }

    /// The folder of a new cluster with the [keys of all tests](crate::keys), made without the
    /// command.
    pub fn made(f: usize, clients: u32, change: impl FnOnce(&mut Description)) -> Folder {
        let temp = tempfile::Builder::new().prefix("difato-test-").tempdir().expect("a new folder");
        let [trusted, payload] = addresses(2 * f + 1);
        let servers = trusted.iter().zip(&payload).zip(0..).map(|((trusted, payload), id)| {
            let address = |text: &String| text.parse().expect("an address");
            ServerAddresses { id, trusted: address(trusted), payload: address(payload) }
        });
        let mut cluster = Description::new(CLUSTER, f, clients, "log", servers.collect());
        change(&mut cluster);
        print_reproduction_on_failure();
        let folder = Folder { program: None, dir: temp.path().to_owned(), temp };
        let (paths, n) = (folder.paths(), cluster.n());
        let text = toml::to_string(&cluster).expect("it can be printed");
        fs::write(paths.cluster_toml(), text).expect("room for it");
        for me in [paths.keys(), paths.run(), paths.logs()] {
            fs::create_dir(me).expect("a new folder");
        }
        for me in ServerId::all(n) {
            write_keys(&paths.host_keys(me), &keys::host_file(me, n, clients));
            write_keys(&paths.guest_keys(me), &keys::guest_file(clients));
            fs::create_dir_all(paths.registers(me)).expect("a new folder");
            fs::write(paths.fresh(me), "").expect("room for it");
        }
        for client in (0..clients).map(ClientId) {
            write_keys(&paths.client_keys(client), &keys::client_file(client, n));
        }
        write_keys(&paths.operator_keys(), &keys::operator_file(n));
        folder
    }

    /// Gives the servers addresses that no other test uses.
    pub fn move_to_own_addresses(&self) {
        // The folder may be of an earlier release, which `description` refuses.
        let text = fs::read_to_string(self.paths().cluster_toml()).expect("it is there");
        let n = text.lines().filter(|line| line.starts_with("[[server]]")).count();
        let [mut trusted, mut payload] = addresses(n).map(VecDeque::from);
        self.edit(|key| match key {
            "trusted" => trusted.pop_front().map(|address| format!("{address:?}")),
            "payload" => payload.pop_front().map(|address| format!("{address:?}")),
            _ => None,
        });
    }

    /// Sets a value of `cluster.toml` that is there already.
    pub fn set(&self, key: &str, value: &str) {
        let mut found = false;
        self.edit(|known| {
            let is_it = known == key;
            found |= is_it;
            is_it.then(|| value.to_owned())
        });
        assert!(found, "there is no {key} in {}", self.paths().cluster_toml().display());
    }

    /// Replaces each value in `cluster.toml` for whose key `new` returns one.
    fn edit(&self, mut new: impl FnMut(&str) -> Option<String>) {
        let file = self.paths().cluster_toml();
        let text = fs::read_to_string(&file).expect("it is there");
        let line = |line: &str| {
            let key = line.split_once(" = ").map(|(key, _)| key);
            let other = key.and_then(|key| Some(format!("{key} = {}", new(key)?)));
            other.unwrap_or_else(|| line.to_owned())
        };
        let edited: Vec<String> = text.lines().map(line).collect();
        fs::write(&file, edited.join("\n") + "\n").expect("room for it");
    }

    /// The paths of its files.
    pub fn paths(&self) -> Paths {
        Paths::new(&self.dir)
    }

    /// The contents of its `cluster.toml`.
    pub fn description(&self) -> Description {
        Description::load(&self.paths()).unwrap_or_else(|error| panic!("{error}"))
    }

    /// A scratch folder outside the cluster's folder.
    pub fn beside(&self) -> &Path {
        self.temp.path()
    }

    /// The path of `difato`.
    pub(super) fn program(&self) -> &'static str {
        self.program.expect("tests of other packages know no `difato`")
    }

    /// Runs a client or operator subcommand on this cluster.
    pub fn command(&self, subcommand: &str, args: &[&str]) -> CommandOutput {
        let here = [subcommand, "--dir", path(&self.dir)];
        CommandLine::new(self.program(), here).args(args.iter().copied()).run()
    }

    /// The operator's keys.
    pub fn operator_keys(&self) -> OperatorKeys {
        load_keys(&self.paths().operator_keys()).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Queries the status of all servers.
    pub fn query_status(&self) -> Vec<Result<Status, StatusError>> {
        let keys = self.operator_keys();
        runtime().block_on(client::admin::query_status(&self.description(), &keys, STATUS_TIMEOUT))
    }

    /// The log of a process of this name.
    pub fn log(&self, name: &str) -> String {
        read_log(&self.paths().logs().join(format!("{name}.log")))
    }
}

/// The contents of a log. A missing one is empty.
pub(super) fn read_log(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}

/// Prints the end of each log in the folder `logs`, if the test is failing.
pub(super) fn print_logs_on_failure(logs: &Path) {
    let (true, Ok(logs)) = (thread::panicking(), fs::read_dir(logs)) else { return };
    for log in logs.flatten().map(|entry| entry.path()).collect::<BTreeSet<_>>() {
        print_end_of_log(path(&log), &read_log(&log));
    }
}

/// Prints the last lines of a log under its name.
pub(super) fn print_end_of_log(name: &str, log: &str) {
    let lines: Vec<_> = log.lines().collect();
    let tail = &lines[lines.len().saturating_sub(LOG_LINES)..];
    eprintln!("--- {name}\n{}", tail.join("\n"));
}

impl Drop for Folder {
    fn drop(&mut self) {
        print_logs_on_failure(&self.paths().logs());
    }
}

/// Writes a key file that only its owner can access.
pub fn write_keys(file: &Path, keys: &impl Serialize) {
    fs::write(file, toml::to_string(keys).expect("keys can be printed")).expect("room for it");
    fs::set_permissions(file, Permissions::from_mode(0o600)).expect("it is ours");
}
