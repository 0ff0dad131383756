//! Tests encrypted spaces (S1 to S9), in clusters that `cluster init` has made.
//!
//! The scenarios of the commands, the library, the coordinator and the chat also run in encrypted
//! spaces. Those tests are next to the plain ones, and have `encrypted` in their names.

mod advice;
mod backups;
mod bundles;
mod comparisons;
mod conversion;
mod export;
mod freezes;
mod key_files;
mod liars;
mod library;
mod outcomes;
mod plain_values;
mod put_back;
mod recreated;
mod saved_keys;
mod switching;

use std::fs;
use std::path::PathBuf;

use coordination_client::admin::KeyId;
use coordination_client::key_file::{self, KeyFile};
use coordination_client::{Config, Coordination};
use serde_json::Value;
use shared_registers::cluster::Paths;
use testing::processes::command::{CommandLine, CommandOutput};
use testing::processes::{Builder, Cluster, PATIENCE};

use crate::file_search::holds;
use crate::{DIFATO, difato};

/// A value that no server may see.
const PASSWORD: &str = "correct-horse-battery-staple";

fn builder() -> Builder {
    Builder::new(DIFATO).application("coordination").clients(20).encrypted()
}

/// Runs commands with one folder. White space separates the arguments of a line.
pub(crate) struct User {
    pub(crate) dir: PathBuf,
}

impl User {
    pub(crate) fn of(cluster: &Cluster) -> User {
        User { dir: cluster.folder.dir.clone() }
    }

    /// A user whose folder is next to this one's.
    fn beside(&self, name: &str) -> User {
        User { dir: self.dir.with_file_name(name) }
    }

    /// The path of a file that a script has made.
    fn file(&self, name: &str) -> String {
        self.dir.with_file_name(name).display().to_string()
    }

    /// Such a user, who has installed what `client export` gives with these flags.
    pub(crate) fn export_to(&self, name: &str, flags: &str) -> User {
        self.script(&format!(
            "difato client export {flags} | difato client install - --dir {name}"
        ))
        .done();
        self.beside(name)
    }

    pub(crate) fn command(&self, line: &str) -> CommandLine {
        difato(line.split_whitespace()).env("DIFATO_DIR", &self.dir)
    }

    /// Runs a shell in the folder's parent.
    fn script(&self, script: &str) -> CommandOutput {
        let start = r#"difato() { "$DIFATO" "$@"; }; cd "${DIFATO_DIR%/*}""#;
        let shell = CommandLine::new("sh", ["-ec", &format!("{start}; {script}")]);
        shell.env("DIFATO", DIFATO).env("DIFATO_DIR", &self.dir).run()
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        self.command(line).run().done().trim_end().to_owned()
    }

    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --json"))).unwrap()
    }

    #[track_caller]
    fn fails(&self, line: &str, parts: &[&str]) {
        assert_sentence(&self.command(line).run(), parts);
    }

    /// Lets all clients use the space `etcd`, which at first admits only client 0.
    fn open_etcd(&self) {
        self.ok("space change etcd --users all --client 0");
    }

    pub(crate) fn key_file(&self, space: &str) -> PathBuf {
        key_file::path(&Paths::new(&self.dir), space)
    }

    fn key_id(&self, space: &str) -> KeyId {
        KeyFile::load(&self.key_file(space), space).unwrap().unwrap().id
    }

    /// The key's digits, as they are in its file.
    fn key_text(&self, space: &str) -> String {
        let text = fs::read_to_string(self.key_file(space)).unwrap();
        text.split_once("\nkey = \"").unwrap().1[..64].to_owned()
    }

    pub(crate) fn connect(&self, client: u32) -> Coordination {
        let config = Config::load(&self.dir, Some(client)).unwrap();
        Coordination::with_config(config.default_lease(20 * PATIENCE).deadline(3 * PATIENCE))
            .unwrap()
    }
}

/// The command has failed, and has printed only one line with these parts, besides any notes about
/// etcd's keys, erased plaintext, and servers that are slow.
#[track_caller]
fn assert_sentence(said: &CommandOutput, parts: &[&str]) {
    let notes = [
        "etcd's clients do not see",
        "; retrying",
        "enough again",
        "cannot order",
        "orders requests again",
        "no new backup holds the old plaintext",
    ];
    let mut lines = said.stderr.lines().filter(|line| !notes.iter().any(|it| line.contains(it)));
    let has_parts = lines.next().is_some_and(|line| parts.iter().all(|it| line.contains(it)));
    let has_failed = said.code.is_some_and(|code| code != 0) && said.stdout.is_empty();
    assert!(has_failed && has_parts && lines.next().is_none(), "expected {parts:?}: {said}");
}

/// Whether any server has got a request with this text.
fn servers_have_seen(cluster: &Cluster, text: &str) -> bool {
    holds(&cluster.folder.dir.join("registers"), text)
}

#[test]
fn the_first_spaces_and_new_ones_hide_their_values_unless_they_are_plain() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    let created = user.command("space create team/a --users all --client 0").run();
    assert!(created.stderr.contains("keys/spaces/team+a.key, and no backup has it"), "{created}");
    user.ok("space create open --users all --plain --client 0");
    user.open_etcd();
    for space in ["default", "etcd", "team/a"] {
        user.ok(&format!("put --space {space} a-visible-key {PASSWORD}"));
        assert_eq!(user.ok(&format!("get --space {space} a-visible-key")), PASSWORD);
        assert_eq!(user.json(&format!("space show {space}"))["encrypted"], true);
    }
    assert_eq!(user.json("space show open")["encrypted"], false);
    assert!(servers_have_seen(&cluster, "a-visible-key"));
    assert!(!servers_have_seen(&cluster, PASSWORD));
    user.ok(&format!("put --space open k {PASSWORD}"));
    assert!(servers_have_seen(&cluster, PASSWORD));

    let key = user.key_id("team/a");
    user.fails("space create open --users all --client 0", &["difato space encrypt open"]);
    user.fails("space create team/a --users all --client 0", &["exists"]);
    user.fails("space create denied --users all --client 1", &["client 1"]);
    assert_eq!(key_file::spaces(&Paths::new(&user.dir)), ["default", "etcd", "team/a"]);
    assert_eq!(user.key_id("team/a"), key);
}

#[test]
fn commands_that_race_to_create_a_space_leave_it_its_key() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    let racers = [0; 6].map(|_| user.command("space create s --users all --client 0").spawn());
    assert_eq!(racers.map(|it| it.wait().code).iter().filter(|it| **it == Some(0)).count(), 1);
    user.ok("put k v --space s");
}

#[test]
fn only_the_coordination_service_can_be_encrypted() {
    let folder = builder().init();
    let user = User { dir: folder.dir.clone() };
    let other = user.script("difato cluster init other --encrypted --application kv");
    assert_sentence(&other, &["--application coordination"]);
}
