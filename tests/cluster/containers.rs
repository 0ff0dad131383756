//! Runs the commands with what containers and volumes give them: read-only mounts, files of root,
//! links, `lost+found`, a user without a name, and no environment. Each command has its own mounts.

use std::fs;

use nix::unistd::geteuid;
use testing::processes::command::{CommandLine, CommandOutput, Running};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, path, until};

use crate::members::change;
use crate::up::interrupt;
use crate::{DIFATO, difato};

pub(crate) const CAP_SYS_PTRACE: u32 = 19;
pub(crate) const CAP_SYS_NICE: u32 = 23;

/// Whether the tests run as root without this capability, as in a default container. Root's guests
/// in the sandbox belong to another user.
pub(crate) fn is_root_without(capability: u32) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let bits = status.lines().find_map(|line| line.strip_prefix("CapEff:\t")).unwrap();
    geteuid().is_root() && u64::from_str_radix(bits, 16).unwrap() & (1 << capability) == 0
}

/// What each script can use. It runs beside the cluster's folder `c`.
const TOOLS: &str = r#"
    cd "$1"; chmod 755 .; touch difato; mount --bind "$0" difato
    user="setpriv --reuid 54321 --regid 54321 --groups 54322 env -i ./difato"
    read_only() { mount --bind "$1" "$1"; mount -o remount,bind,ro "$1"; }
    # The folder `s`, as Kubernetes mounts a secret with this mode.
    secret() {
        mkdir -p s; mount -t tmpfs none s; mkdir s/..1
        cp -r c/cluster.toml c/keys s/..1; chown -R 0:54322 s
        chmod 755 s/..1 s/..1/keys; chmod "$1" s/..1/cluster.toml s/..1/keys/*
        ln -s ..1 s/..data; ln -s ..data/cluster.toml ..data/keys s
        mount -o remount,ro s
    }
    # The folder `v`: a mount point of root that the user's group can write.
    volume() {
        mkdir -p v/lost+found; chmod 700 v/lost+found; chown 0:54322 v; chmod 2775 v
        mount --bind v v
    }
"#;

fn container(folder: &Folder, script: &str) -> CommandLine {
    assert!(geteuid().is_root(), "this test needs root");
    let script = format!("{TOOLS}{script}");
    CommandLine::new("unshare", ["--mount", "sh", "-ec", &script, DIFATO, path(folder.beside())])
}

#[track_caller]
fn assert_says(said: &CommandOutput, code: i32, words: &str) {
    assert!(said.code == Some(code) && said.stderr.contains(words), "expected {words:?}: {said}");
}

fn serving(up: CommandLine) -> Running {
    let mut up = up.spawn();
    until("the cluster serves", || {
        assert!(!up.has_ended(), "{}", up.stderr());
        up.stdout().contains("up and serving")
    });
    up
}

#[test]
#[ignore = "needs root and namespaces: .ci/run privileged"]
fn clients_take_their_keys_from_a_mounted_secret() {
    let cluster = Builder::new(DIFATO).application("coordination").start();
    let run = |mode: &str, line: &str| {
        container(&cluster.folder, &format!("secret {mode}; exec $user {line}")).run()
    };
    let lines = ["put --dir s k v", "lock --dir s job -- /bin/true", "client list --dir s"];
    for line in lines.into_iter().chain(["status --dir s"]) {
        let said = run("440", line);
        assert!(said.code == Some(0) && !said.stderr.contains("key file"), "{said}");
    }
    let said = run("644", "get --dir s k");
    assert_says(&said, 0, "warning: the key file s/keys/client-1.key can be read by others");
    assert_eq!((said.stdout.trim(), said.stderr.lines().count()), ("v", 1), "{said}");
    for mode in ["660", "666"] {
        let said = run(mode, "get --dir s k");
        assert_says(&said, 2, &format!("can be written by others (mode {mode}): mount it with"));
    }
    let private = "secret 440; mount -o remount,rw s; chmod 400 s/keys/*; $user get --dir s k";
    assert_says(&container(&cluster.folder, private).run(), 2, "belongs to user 0 and group 54322");
    let writable = "secret 644; mount -o remount,rw s; $user get --dir s k";
    assert_says(&container(&cluster.folder, writable).run(), 2, "run `chmod 640 s/keys/client-1");
}

#[test]
#[ignore = "needs root and namespaces: .ci/run privileged"]
fn a_user_without_a_name_creates_runs_and_changes_a_cluster_on_a_volume() {
    let (_permit, folder) = (Permit::wait(), Builder::new(DIFATO).init());
    let command = |line: &str| container(&folder, &format!("volume; exec $user {line}"));
    assert_says(&command("status --dir v").run(), 2, "difato cluster init");
    let servers = folder.description().servers;
    let trusted = Vec::from_iter(servers.iter().map(|it| it.trusted.to_string())).join(",");
    let payload = Vec::from_iter(servers.iter().map(|it| it.payload.to_string())).join(",");
    let addresses = format!("--trusted {trusted} --payload {payload}");
    command(&format!("cluster init v --application echo-sized {addresses}")).run().done();
    assert_says(&command("cluster init v").run(), 2, "exists already");
    let names = fs::read_dir(folder.beside().join("v")).unwrap().map(|it| it.unwrap().file_name());
    let is_leftover = |name: &str| name.starts_with('.') && !name.starts_with(".had-");
    assert!(names.into_iter().all(|name| !is_leftover(&name.to_string_lossy())));

    let up = serving(command("cluster up v"));
    command("client add --dir v").run().done();
    assert_eq!(command("send --dir v --client 4 one").run().done(), "1\n");
    command("backup --dir v v/backup").run().done();
    interrupt(up);
    container(&folder, "chown 0 v/cluster.toml").run().done();
    command("server move --dir v --id 2 --payload localhost:7000").run().done();
    command("retire --dir v --id 2 --yes").run().done();

    let again = "mv v/backup .; rm -r v; volume; exec $user restore backup --dir v";
    container(&folder, again).run().done();
    assert!(folder.beside().join("v/server.toml").exists());
}

#[test]
fn an_interrupted_init_on_a_volume_is_named() {
    let temp = tempfile::tempdir().unwrap();
    [".difato-init-1", "keys"].iter().for_each(|it| fs::create_dir(temp.path().join(it)).unwrap());
    assert_says(&difato(["cluster", "init", path(temp.path())]).run(), 2, "was interrupted");
}

#[test]
fn init_fills_the_current_folder_and_the_target_of_a_link() {
    let temp = tempfile::tempdir().unwrap();
    let script = "cd \"$1\"; mkdir a b; ln -s b link; \"$0\" cluster init link; \
                  cd a; \"$0\" cluster init .";
    CommandLine::new("sh", ["-ec", script, DIFATO, path(temp.path())]).run().done();
    for name in ["a", "b"] {
        difato(["client", "list", "--dir", path(&temp.path().join(name))]).run().done();
    }
}

#[test]
#[ignore = "needs root and namespaces: .ci/run privileged"]
fn servers_that_read_their_keys_through_a_group_can_read_what_root_writes_later() {
    let (_permit, folder) = (Permit::wait(), Builder::new(DIFATO).init());
    let share = "mkdir c/run c/snapshots c/logs; chown -R 0:54322 c; chmod 750 c c/keys; \
                 chmod 440 c/keys/*; chown -R 54321 c/run c/snapshots c/logs c/registers";
    container(&folder, share).run().done();
    change(&folder.dir, "rotate 1");
    let up = serving(container(&folder, "read_only c/keys; exec $user cluster up c"));
    assert_eq!(container(&folder, "$user send --dir c --client 1 one").run().done(), "1\n");
    folder.command("retire", &["--id", "2", "--yes"]).done();
    until("the hosts have read retired.toml", || up.stderr().contains("server 2 was retired"));
    interrupt(up);
}

#[test]
#[ignore = "needs root and namespaces: .ci/run privileged"]
fn a_mount_that_prevents_a_change_is_named() {
    let folder = Builder::new(DIFATO).init();
    let run =
        |mount: &str, line: &str| container(&folder, &format!("{mount}; ./difato {line}")).run();
    let moving = "server move --dir c --id 0 --payload localhost:7000";
    for line in [moving, "client add --dir c", "retire --dir c --id 0 --yes"] {
        assert_says(&run("read_only c", line), 1, "it is on a read-only mount");
    }
    let single = "mount --bind c/cluster.toml c/cluster.toml";
    assert_says(&run(single, moving), 1, "mount its folder instead");
    // The reason for an exit is known without a log file too.
    let said = container(&folder, "read_only c; exec ./difato cluster up c").run();
    // A host agent or a guest fails first.
    let reasons = ["cannot use c/run: Read-only file system", ".disk: Read-only file system"];
    assert!(said.code == Some(2) && reasons.iter().any(|it| said.stderr.contains(it)), "{said}");
    assert!(!said.stderr.contains("move it away"), "{said}");
}
