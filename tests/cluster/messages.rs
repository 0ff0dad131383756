//! Runs the Rust examples of docs/tasks/messages.md, and `send` and `listen` on a cluster that names
//! a program. `python/tests/test_exactly_once.py` runs the page's Python examples.

use std::io;

use client::{ClientConfig, OrderId};
use testing::processes::clients::{heard, runtime};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, path};

use crate::backup::{assert_refused, back_up, restore};
use crate::up::{interrupt, up};
use crate::{DIFATO, difato, test_program};

mod hello {
    include!("messages/hello.rs");

    #[test]
    fn the_first_example_hears_its_own_message() {
        let cluster = super::Builder::new(crate::DIFATO).start();
        super::runtime().block_on(hello(&cluster.folder.dir)).unwrap();
    }
}

mod sender {
    include!("messages/sender.rs");

    /// Runs the example until its `commit` number `dies_at`, which is then lost as in a kill.
    pub(super) fn run(
        config: ClientConfig,
        payloads: &[&str],
        stored: &mut Option<OrderId>,
        dies_at: usize,
    ) -> Result<(), Box<dyn Error>> {
        let mut commits = 0;
        super::runtime().block_on(send_all(config, payloads, *stored, |next| {
            commits += 1;
            super::survives(commits != dies_at)?;
            *stored = Some(next);
            Ok(())
        }))
    }
}

mod listener {
    include!("messages/listener.rs");

    /// What a listener has on its disk.
    #[derive(Default)]
    pub(super) struct Disk {
        position: Option<String>,
        pub(super) effects: Vec<String>,
    }

    /// Runs the example, and ends it as in a kill when `count` messages have taken effect and the
    /// next one is about to. Returns the example's error.
    pub(super) fn run(folder: &super::Folder, disk: &mut Disk, count: usize) -> String {
        let ended = super::runtime().block_on(async {
            let client = Client::connect(super::config(folder, 1));
            let commit = listen(&client, disk.position.clone(), |position, payload| {
                super::survives(disk.effects.len() < count)?;
                disk.effects.push(String::from_utf8_lossy(payload).into());
                disk.position = Some(position.to_owned());
                Ok(())
            });
            tokio::time::timeout(testing::processes::PATIENCE, commit)
                .await
                .expect("the listener waits")
        });
        ended.unwrap_err().to_string()
    }
}

const KILLED: &str = "killed";
const NEVER: usize = usize::MAX;

fn survives(is_alive: bool) -> io::Result<()> {
    if is_alive { Ok(()) } else { Err(io::Error::other(KILLED)) }
}

fn config(folder: &Folder, client: u32) -> ClientConfig {
    ClientConfig::load(&folder.dir, client).unwrap()
}

fn send(folder: &Folder, messages: &[&str]) -> String {
    folder.command("send", &[&["--client", "2"], messages].concat()).done()
}

#[test]
fn the_page_shows_the_code_that_runs_here() {
    let page = include_str!("../../docs/tasks/messages.md");
    let blocks = page.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let tested = [
        include_str!("messages/hello.rs"),
        include_str!("messages/sender.rs"),
        include_str!("messages/listener.rs"),
    ];
    assert_eq!(blocks.collect::<Vec<_>>(), tested);
}

#[test]
fn a_sender_and_a_listener_that_lose_commits_let_each_message_take_effect_once() {
    let cluster = Builder::new(DIFATO).start();
    let (folder, payloads) = (&cluster.folder, ["a", "b", "c", "d"]);
    let mut stored: Option<OrderId> = None;
    // Commit 1 precedes the first request. Each later one follows a request that is ordered.
    for dies_at in [1, 2, 2, 3, 4] {
        let ended = sender::run(config(folder, 0), &payloads, &mut stored, dies_at);
        assert_eq!(ended.unwrap_err().to_string(), KILLED);
    }
    sender::run(config(folder, 0), &payloads, &mut stored, NEVER).unwrap();
    assert_eq!(send(folder, &["end"]), "5\n");
    assert_eq!(heard(folder, 1, 4)[3].session, stored.unwrap().session);

    let mut disk = listener::Disk::default();
    for count in [0, 1, 1, 3, 4] {
        assert_eq!(listener::run(folder, &mut disk, count), KILLED);
    }
    assert_eq!(disk.effects, payloads);
}

#[test]
fn the_sender_goes_on_after_a_send_with_a_fast_clock() {
    let cluster = Builder::new(DIFATO).start();
    // The session's number is all that a clock gives a request.
    let in_an_hour = std::time::UNIX_EPOCH.elapsed().unwrap().as_micros() + 3_600_000_000;
    assert_eq!(send(&cluster.folder, &["--resume", &format!("{in_an_hour}.1-1"), "fast"]), "1\n");
    sender::run(config(&cluster.folder, 2), &["a", "b"], &mut None, NEVER).unwrap();
    assert_eq!(send(&cluster.folder, &["end"]), "4\n");
}

#[test]
fn a_listener_notices_that_a_restore_has_reused_its_order_number() {
    let _permit = Permit::wait();
    let folder = &Builder::new(DIFATO).init();
    let running = up(folder);
    send(folder, &["kept"]);
    let (backup, _) = back_up(folder, "backup");
    send(folder, &["pay", "more"]);
    let mut disk = listener::Disk::default();
    assert_eq!(listener::run(folder, &mut disk, 2), KILLED);
    interrupt(running);

    restore(folder, &[&backup]);
    let running = up(folder);
    // Even the sender and the payload are the same, so only the id and the time can tell.
    assert_eq!(send(folder, &["pay", "more"]), "2\n3\n");
    let said = listener::run(folder, &mut disk, NEVER);
    assert!(said.contains("no longer has the position's message 2"), "{said}");
    assert_eq!(disk.effects, ["kept", "pay"]);
    interrupt(running);
}

#[test]
fn send_and_listen_work_on_a_cluster_that_names_a_program() {
    let _permit = Permit::wait();
    let folder = &Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    let counter = test_program("counter");
    difato(["cluster", "init", path(&folder.dir), "--guest", path(&counter)]).run().done();
    folder.move_to_own_addresses();
    assert!(folder.description().program().is_some());
    let running = up(folder);
    let replies = send(folder, &["--replies", "58", "42"]);
    assert!(replies.ends_with("\n2 100\n"), "{replies}");
    let heard = folder.command("listen", &["--client", "1", "--count", "2"]).done();
    assert_eq!(heard, "1 2 58\n2 2 42\n");
    let said = folder.command("get", &["--client", "1", "key"]);
    assert_refused(&said, 2, "a program of your own, which takes plain messages");
    interrupt(running);
}
