//! Tests compatibility with the releases e720b25, 937869b, b4d88ef, d0164e9, and 0.5.0 to 0.7.0.
//! `tests/released` holds unchanged programs that were written for them, and the folders of
//! clusters that they stopped.

mod encrypted;
mod lost_line;
mod v0_5;
mod v0_6;
mod v0_7;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use client::ClientError;
use coordination_client::{Coordination, Error};
use ring::digest::{SHA256, digest};
use ruzstd::decoding::StreamingDecoder;
use serde_json::Value;
use testing::processes::clients::runtime;
use testing::processes::command::{CommandLine, Running};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, Role, path, poll, until_ok};

use crate::backup::{back_up, restore, token};
use crate::server_run::{await_line, stop};
use crate::up::{interrupt, up};
use crate::{DIFATO, difato, example, members};

/// The block size for copying. A block of zeros stays a hole.
const BLOCK: usize = 64 << 10;

fn released(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(name)
}

/// The counter that an earlier release's user wrote, as a guest.
fn counter(dir: &Path, id: u16) -> Command {
    let mut command = Command::new(DIFATO);
    command.args(["guarded", "--guard", &std::process::id().to_string(), "--"]);
    command.arg(example("released-application")).arg(dir).arg(id.to_string());
    command
}

fn run(name: &str, folder: &Folder, arguments: &[&str]) -> String {
    let done = Command::new(example(name)).arg(&folder.dir).args(arguments).output().unwrap();
    let errors = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{name} {arguments:?}: {}\n{errors}", done.status);
    String::from_utf8(done.stdout).unwrap()
}

#[test]
fn programs_of_the_first_release_compile_and_give_the_same_results() {
    let mut cluster = Builder::new(DIFATO).guest(counter).start();
    assert_eq!(run("released-add", &cluster.folder, &["1", "5", "-2"]), "5\n3\n");
    let said = run("released-client-program", &cluster.folder, &["2"]);
    assert!(said.starts_with("1000 replies, orders 3 to 1002\n"), "{said}");
    assert!(said.ends_with("heard all 1000 of them in the order, each once\n"), "{said}");
    cluster.kill_all();
    for role in [Role::Host, Role::Guest] {
        cluster.ids().for_each(|id| cluster.start(role, id));
    }
    assert_eq!(run("released-add", &cluster.folder, &["1", "4"]), "7\n");
}

#[test]
fn a_cluster_of_the_first_release_opens_whole_and_goes_on() {
    let _permit = Permit::wait();
    let folder = stored_cluster("data-e720b25.tar.zst");
    let (backup, _) = back_up(&folder, "backup");
    assert_whole_and_goes_on(&folder);
    restore(&folder, &[&backup]);
    assert_whole_and_goes_on(&folder);
}

fn assert_whole_and_goes_on(folder: &Folder) {
    let running = up(folder);
    let arguments = ["--client", "2", "--from", "1", "--count", "3002"];
    let heard = folder.command("listen", &arguments).done();
    let stored = std::fs::read_to_string(released("lines-e720b25.txt")).unwrap();
    assert!(heard == stored, "{} lines, not those that were stored", heard.lines().count());
    let send = ["--client", "0", "after the update"];
    assert_eq!(folder.command("send", &send).done(), "3003\n");
    let before = client::ClientConfig::load(&folder.dir, 2).unwrap();
    members::change(&folder.dir, "revoke 2");
    let added = members::change(&folder.dir, "add")["clients"][0]["id"].to_string();
    assert_eq!(folder.command("send", &["--client", &added, "new"]).done(), "3004\n");
    members::assert_refused(&before);
    interrupt(running);
}

#[test]
fn a_coordination_cluster_of_937869b_and_its_backup_open_whole() {
    let _permit = Permit::wait();
    let folder = stored_cluster("data-937869b.tar.zst");
    let mut read = read_coordination_state(&folder, "c");
    restore(&folder, &[path(&folder.beside().join("monday.backup"))]);
    folder.move_to_own_addresses();
    read += &read_coordination_state(&folder, "restored");
    assert_eq!(read, std::fs::read_to_string(released("expected-937869b.txt")).unwrap());
}

#[test]
fn a_cluster_of_937869b_shares_keys_after_one_command_and_after_its_restore() {
    let _permit = Permit::wait();
    let folder = stored_cluster("data-937869b.tar.zst");
    let nested = || {
        let inner =
            [DIFATO, "put", "k", "v", "--fenced", "--client", "1", "--dir", path(&folder.dir)];
        difato(["lock", "j", "--client", "1", "--dir", path(&folder.dir), "--"]).args(inner).run()
    };
    let running = up(&folder);
    let said = nested();
    assert!(said.code == Some(2) && said.stderr.contains("client 1 is in use: process"), "{said}");
    assert!(said.stderr.contains("run `difato keys share`"), "{said}");
    let clone = members::machine(&folder, "clone", &["keys/client-1.key"]);
    let (error, trouble) = runtime().block_on(async {
        let contend = async |dir: &Path| loop {
            let service = Coordination::connect(dir, Some(1)).unwrap();
            for _ in 0..10 {
                match service.settings().await {
                    // The other session may begin between a request's order and its reply.
                    Ok(_) | Err(Error::Unanswered(ClientError::Gone(_))) => {}
                    Err(error) => return (error, service.reach().await.unwrap().key_trouble()),
                }
            }
            service.close().await;
        };
        tokio::select! {
            lost = contend(&folder.dir) => lost,
            lost = contend(&clone) => lost,
        }
    });
    for said in [error.to_string(), trouble.unwrap_or_else(|| panic!("{error:?}"))] {
        assert!(said.contains("`difato keys share`"), "{said}");
    }
    let named = difato(["lock", "j", "--", "sh", "-c", "echo \"[$DIFATO_CLIENT]\""]);
    let named = named.env("DIFATO_DIR", &folder.dir).env("DIFATO_CLIENT", "1");
    assert_eq!(named.run().done(), "[]\n", "the command must take another id");
    assert!(members::run(&folder.dir, "keys share").done().contains("from now on"));
    assert!(members::run(&folder.dir, "keys share").done().contains("already"));
    nested().done();
    interrupt(running);
    members::fails(members::run(&folder.dir, "keys share"), "server 0 does not answer");
    restore(&folder, &[&back_up(&folder, "shared").0]);
    folder.move_to_own_addresses();
    let running = up(&folder);
    nested().done();
    interrupt(running);
}

#[test]
fn a_cluster_of_937869b_has_the_same_entries_with_large_limits() {
    let _permit = Permit::wait();
    let folder = stored_cluster("data-937869b.tar.zst");
    // Its rings are too small for that payload.
    let backup = back_up(&folder, "backup").0;
    let odd = ["restore", &backup, "--ring-bytes", "50MiB", "--dir", &format!("{backup}.odd")];
    members::fails(difato(odd).run(), "not a power of two");
    restore(&folder, &[&backup, "--ring-bytes", "64MiB"]);
    folder.set("max_payload_bytes", "4194304");
    let running = up(&folder);
    members::run(&folder.dir, "settings --client 0 --large-limits").done();
    interrupt(running);
    let expected = std::fs::read_to_string(released("expected-937869b.txt")).unwrap();
    let read = read_coordination_state(&folder, "restored");
    assert!(expected.ends_with(&read), "{read}");
}

#[test]
fn a_trial_of_937869b_finishes_its_upgrade_by_the_printed_steps() {
    let _permit = Permit::wait();
    let folder = stored_cluster("data-937869b.tar.zst");
    let finish = || {
        let running = up(&folder);
        let said = members::run(&folder.dir, "cluster finish-upgrade --yes");
        interrupt(running);
        said
    };
    members::fails(finish(), "--ring-bytes 64MiB");
    restore(&folder, &[&back_up(&folder, "backup").0, "--ring-bytes", "64MiB"]);
    let said = finish();
    assert!(said.code == Some(1) && said.stdout.contains("difato cluster up"), "{said}");
    assert!(finish().done().contains("The level is 5"));
    let expected = std::fs::read_to_string(released("expected-937869b.txt")).unwrap();
    let read = read_coordination_state(&folder, "restored");
    assert!(expected.ends_with(&read), "{read}");
}

/// That release may have restored its backup before, and the cluster may have run on since.
#[test]
fn tokens_after_a_backup_of_format_1_follow_the_microseconds_since_1970() {
    let _permit = Permit::wait();
    let folder = stored_cluster("data-937869b.tar.zst");
    let mut backup = path(&folder.beside().join("monday.backup")).to_owned();
    for format in [1, 2] {
        let start = format!("difato backup {format}\n");
        assert!(std::fs::read(&backup).unwrap().starts_with(start.as_bytes()));
        let before = std::time::UNIX_EPOCH.elapsed().unwrap().as_micros();
        restore(&folder, &[&backup]);
        folder.move_to_own_addresses();
        let running = up(&folder);
        assert!(u128::from(token(&folder)) > before, "format {format}");
        interrupt(running);
        backup = back_up(&folder, &format!("after-{format}")).0;
    }
}

/// Starts the cluster, and returns its section of `expected-937869b.txt`.
fn read_coordination_state(folder: &Folder, title: &str) -> String {
    let running = up(folder);
    let get = |line: &str| folder.command("get", &Vec::from_iter(line.split(' ')));
    let registry = get("--client 8 --space etcd --prefix bytes:/registry/").done();
    let mut lines = vec![
        format!("== {title}"),
        get("--client 2 --all").done().trim_end().to_owned(),
        format!("{}  -", hex::encode(digest(&SHA256, registry.as_bytes()))),
        format!("leased: {}", get("--client 1 --space etcd bytes:/leased").stdout.trim_end()),
    ];
    // A restored cluster has no history.
    if title != "restored" {
        let old = get("--client 1 --space etcd bytes:/registry/item/0007 --revision 6009").done();
        lines.push(old[..12].to_owned());
    }
    let secret = get("--client 4 --space billing db-password").done();
    lines.push(format!("secret: {}", secret.trim_end()));
    let revoked = get("--client 6 greeting");
    assert!(revoked.code == Some(2) && revoked.stderr.contains("revoked"), "{revoked}");
    let chat = difato(["chat", "--client", "4", "--topic", "incident"]);
    let log = chat.env("DIFATO_DIR", &folder.dir).stdin(b"/logs all\n").run().done();
    let messages = log.lines().filter_map(|line| Some(line[line.find("rui: ")?..].to_owned()));
    lines.extend(BTreeSet::from_iter(messages));
    interrupt(running);
    lines.join("\n") + "\n"
}

/// The archive has the folders of three servers in their second generation, and the operator's.
#[test]
fn the_servers_of_b4d88ef_and_their_backup_open_whole() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    unpack(&released("data-b4d88ef.tar.zst"), folder.beside());
    let run = |text: &str| script(&folder, text).run().done();
    run("difato client install --dir app client.bundle");
    let mut servers = start_servers(&folder, "s");
    servers.iter_mut().for_each(|server| await_line(server, "is ready"));
    let read_all = format!(
        r#"echo == servers {READ_B4D88EF}
        echo "history: $(etcd_get bytes:/changed --revision 33)"
        echo "client of the first generation: $(difato get --dir app greeting)""#
    );
    let mut read = run(&read_all);
    let finished = until_ok("all servers have caught up", || {
        let said = script(&folder, "difato cluster finish-upgrade --dir c --yes").run();
        if said.code == Some(0) { Ok(said.stdout) } else { Err(said.to_string()) }
    });
    assert!(finished.contains("The level is 5") && !finished.contains("ssh"), "{finished}");
    assert_eq!(run(&read_all), read);
    drop(servers.map(stop));

    let servers = restore_servers(&folder, "");
    read += &run(&format!("echo == restored {READ_B4D88EF}"));
    drop(servers.map(stop));
    assert_eq!(read, std::fs::read_to_string(released("expected-b4d88ef.txt")).unwrap());
}

/// Prints the lines that both sections of `expected-b4d88ef.txt` have.
const READ_B4D88EF: &str = r#"
    etcd_get() { difato get --dir c --client 1 --space etcd "$@"; }
    difato get --dir c --client 24 --all
    for prefix in /registry/ /large /later/ /last; do etcd_get --prefix bytes:$prefix | cksum; done
    etcd_get bytes:/registry/item/000007 --json |
        grep -oE '"(created|changed|version)":[0-9]+' | sort | xargs
    echo "leased: $(etcd_get bytes:/leased)"
    echo "secret: $(difato get --dir c --client 4 --space billing db-password)"
    difato get --dir c --client 6 greeting 2>&1 | grep -q revoked
"#;

/// Old clients take the addresses from a signed plan. So those stay, and tests take turns.
fn stored_addresses() -> TcpListener {
    let patience = Duration::from_secs(300);
    poll("no other test uses the stored addresses", patience, Duration::from_millis(100), || {
        TcpListener::bind("127.0.0.1:27300").ok()
    })
}

/// Starts the three servers whose folders have this name and their id.
fn start_servers(folder: &Folder, name: &str) -> [Running; 3] {
    let flags = format!("--supervised-by {} --dir {name}", std::process::id());
    [0, 1, 2].map(|id| script(folder, &format!("exec \"$0\" server run {flags}{id}")).spawn())
}

/// Restores `monday.backup` on three new servers. The plan and the seal get these flags.
fn restore_servers(folder: &Folder, flags: &str) -> [Running; 3] {
    let restore = format!(
        "for id in 0 1 2; do
             difato server prepare --dir n$id --trusted 127.0.0.1:$((27301 + id)) \
                 --payload 127.0.0.1:$((27401 + id)) >$id.pub
         done
         difato cluster plan --dir c {flags} --backup monday.backup 0.pub 1.pub 2.pub
         for id in 0 1 2; do difato restore monday.backup --dir n$id --plan c/plan.toml; done"
    );
    script(folder, &restore).run().done();
    let servers = start_servers(folder, "n");
    script(folder, &format!("difato cluster seal --dir c {flags}")).run().done();
    servers
}

/// Asks for the record in `taken-over` as a hand-back does. The command reads a fixed path.
fn assert_record_loads_whole(folder: &Folder) {
    // Each frame begins with five bytes. An empty stream follows the step, and precedes the answer.
    let load = r#"mkdir lib; cp -r taken-over lib/difato-take-over; cp "$0" difato
        printf 'm\0\0\0\6"Load"c\0\0\0\0' | unshare --map-root-user --mount \
            sh -ec 'mount --bind lib /var/lib; ./difato etcd member-steps' >answer
        tail -c +11 answer"#;
    let answer: Value = serde_json::from_str(&script(folder, load).run().done()).unwrap();
    let file = std::fs::read(folder.beside().join("taken-over/record.json")).unwrap();
    let file: Value = serde_json::from_slice(&file).unwrap();
    for (name, value) in file["record"].as_object().unwrap() {
        assert_eq!(&answer["Ok"]["record"][name], value, "{answer}");
    }
    for name in ["machine", "alone"] {
        assert_eq!(answer["Ok"][name], file[name], "{answer}");
    }
}

/// A script that runs beside the cluster's folder.
fn script(folder: &Folder, text: &str) -> CommandLine {
    let text = format!("cd \"$1\"; difato() {{ \"$0\" \"$@\"; }}\n{text}");
    CommandLine::new("bash", ["-ec", &text, DIFATO, path(folder.beside())])
}

/// The stopped cluster in an archive of `tests/released`.
pub(crate) fn stored_cluster(archive: &str) -> Folder {
    let temp = tempfile::Builder::new().prefix("difato-test-").tempdir().unwrap();
    unpack(&released(archive), temp.path());
    let folder = Folder::existing(DIFATO, temp, "c");
    folder.move_to_own_addresses();
    folder
}

/// The operator's folder in an archive whose servers have folders of their own beside it.
fn stored_machines(archive: &str) -> Folder {
    let folder = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    unpack(&released(archive), folder.beside());
    folder
}

/// Unpacks an archive. Register files are mostly holes, and stay so.
fn unpack(archive: &Path, into: &Path) {
    let packed = File::open(archive).unwrap();
    let mut archive = tar::Archive::new(StreamingDecoder::new(packed).unwrap());
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let kind = entry.header().entry_type();
        if kind.is_file() || kind.is_gnu_sparse() {
            let at = into.join(entry.path().unwrap());
            copy_with_holes(&mut entry, &at).unwrap_or_else(|e| panic!("{}: {e}", path(&at)));
        } else {
            entry.unpack_in(into).unwrap();
        }
    }
}

fn copy_with_holes(from: &mut tar::Entry<'_, impl Read>, to: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    let mode = std::fs::Permissions::from_mode(from.header().mode()?);
    let mut file = File::create_new(to)?;
    file.set_permissions(mode)?;
    let (mut block, zeros) = (vec![0; BLOCK], vec![0; BLOCK]);
    let mut at = 0;
    loop {
        let bytes = from.by_ref().take(BLOCK as u64).read(&mut block)?;
        if bytes == 0 {
            return file.set_len(at);
        }
        if block[..bytes] != zeros[..bytes] {
            file.seek(SeekFrom::Start(at))?;
            file.write_all(&block[..bytes])?;
        }
        at += bytes as u64;
    }
}
