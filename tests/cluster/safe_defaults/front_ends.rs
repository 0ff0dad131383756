//! A front end serves only those whom the operator has admitted.

use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs, thread};

use nix::sys::signal::Signal;
use serde_json::Value;
use testing::processes::command::{CommandLine, CommandOutput, Running};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Cluster, Role, path, until};

use crate::etcd::{Etcd, http, tls};
use crate::{DIFATO, difato};

/// Set for a test that runs in a network namespace of its own.
const ISOLATED: &str = "TESTING_OWN_NETWORK";
/// The request for the key `k`, and its value `secret`, in base64.
const RANGE: &str = r#"{"key": "aw=="}"#;
const SECRET: &str = "c2VjcmV0";

fn command(dir: &Path, line: &str) -> CommandLine {
    difato(line.split_whitespace()).args(["--dir", path(dir)])
}

fn cluster_with_secret() -> Cluster {
    let cluster = Builder::without_flags(DIFATO).start();
    command(&cluster.folder.dir, "put --client 0 --space etcd bytes:k secret").run().done();
    cluster
}

fn enable_auth(dir: &Path) {
    command(dir, "etcd reset-root --enable-auth --client 0").stdin(b"pw\n").run().done();
}

/// Returns a front end that is ready, or the output of one that has refused to start.
fn start(command: CommandLine) -> Result<Running, CommandOutput> {
    let mut process = command.spawn();
    until("it is ready, or has ended", || process.has_ended() || process.stdout().contains('\n'));
    if process.has_ended() { Err(process.wait()) } else { Ok(process) }
}

#[track_caller]
fn serving(command: CommandLine) -> Running {
    start(command).unwrap_or_else(|said| panic!("{said}"))
}

#[track_caller]
fn assert_refused(command: CommandLine, words: &str) -> String {
    let said = start(command).err().expect("the front end serves");
    assert!(said.code == Some(2) && said.stderr.contains(words), "{said}");
    said.stderr
}

/// Returns the whole answer, which is empty if TLS fails.
fn post(mut stream: impl Read + Write, call: &str, token: &str, body: &str) -> String {
    let login =
        if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
    let length = body.len();
    let request =
        format!("POST /v3/{call} HTTP/1.0\r\n{login}Content-Length: {length}\r\n\r\n{body}");
    let mut answer = String::new();
    let _ = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut answer));
    answer
}

fn log_in(stream: impl Read + Write) -> String {
    let answer = post(stream, "auth/authenticate", "", r#"{"name": "root", "password": "pw"}"#);
    let body: Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
    body["token"].as_str().expect(&answer).to_owned()
}

/// Runs the calling test again where no other machine can reach a port beyond loopback.
fn in_own_network(test: impl FnOnce()) {
    if env::var_os(ISOLATED).is_some() {
        return test();
    }
    let isolated = |script: &str| {
        let mut command = Command::new("unshare");
        let script = format!("PATH=$PATH:/usr/sbin; ip link set lo up && {script}");
        command.args(["--map-root-user", "--net", "sh", "-c", &script]).env(ISOLATED, "1");
        command
    };
    if !isolated("true").output().is_ok_and(|said| said.status.success()) {
        return testing::not_checked("a front end beyond loopback (needs a network namespace)");
    }
    let _permit = Permit::wait();
    let mut again = isolated(r#"exec "$0" --exact "$1""#);
    again.arg(env::current_exe().unwrap()).arg(thread::current().name().unwrap());
    let said = again.output().unwrap();
    let text = String::from_utf8_lossy(&said.stdout);
    assert!(said.status.success() && text.contains("1 passed"), "{text}");
}

#[test]
fn a14_a_front_end_beyond_loopback_serves_no_stranger() {
    in_own_network(|| {
        let mut cluster = cluster_with_secret();
        let dir = &cluster.folder.dir.clone();
        let [certificate, key] = tls::files(cluster.folder.beside(), 1);
        let [authority, _] = tls::files(cluster.folder.beside(), 2);
        let with_tls = |flags: &str| {
            command(dir, &format!("etcd --cert-file {certificate} --key-file {key} {flags}"))
        };
        let public = |flags: &str| with_tls(&format!("--listen https://0.0.0.0:2379 {flags}"));
        let secure = |client| tls::connect("127.0.0.1:2379", client);
        let read = |client, token: &str| post(secure(client), "kv/range", token, RANGE);

        assert_refused(public(""), "--allow-anyone");
        let file = cluster.folder.beside().join("etcd.yaml");
        fs::write(&file, "listen-client-http-urls: https://0.0.0.0:2380\n").unwrap();
        let trusting = format!("--trusted-ca-file {authority}");
        for other_way in [
            with_tls("").env("ETCD_LISTEN_CLIENT_URLS", "https://0.0.0.0:2379"),
            with_tls(&format!("--config-file {}", path(&file))),
            public(&format!("{trusting} --listen http://0.0.0.0:2380 --allow-plain-http")),
            public("").env("DIFATO_ALLOW_ANYONE", "false"),
        ] {
            assert_refused(other_way, "--allow-anyone");
        }
        for allowing in [public("--allow-anyone"), public("").env("DIFATO_ALLOW_ANYONE", "True")] {
            let front_end = serving(allowing);
            assert!(read(None, "").contains(SECRET));
            front_end.stop(Signal::SIGTERM);
        }
        let front_end =
            serving(public(&format!("{trusting} --listen-metrics-urls http://0.0.0.0:2381")));
        assert_eq!([None, Some(2)].map(|client| read(client, "").contains(SECRET)), [false, true]);
        front_end.stop(Signal::SIGTERM);

        // A front end that cannot ask the cluster starts, so each call must be checked too.
        cluster.stop_all(Role::Guest);
        let _front_end = serving(public("--client 9 --listen http://127.0.0.1:2380"));
        cluster.start_all(Role::Guest);
        let local = || post(http::connect("127.0.0.1:2380"), "kv/range", "", RANGE);
        until("it has admitted itself, and serves its machine", || local().contains(SECRET));
        assert!(read(None, "").contains("--allow-anyone"));
        let intruder = post(secure(None), "auth/user/add", "", r#"{"name": "root"}"#);
        assert!(intruder.contains("--allow-anyone"), "{intruder}");

        enable_auth(dir);
        let token = log_in(secure(None));
        assert!(read(None, &token).contains(SECRET) && !read(None, "").contains(SECRET));
        serving(with_tls("--listen https://0.0.0.0:2382")).stop(Signal::SIGTERM);
        assert!(post(secure(None), "auth/disable", &token, "{}").contains("200 OK"));
        assert!(read(None, &token).contains("--allow-anyone") && local().contains(SECRET));
    });
}

#[test]
fn a11_a_front_end_that_has_seen_users_serves_no_restored_space_without_them() {
    let mut cluster = cluster_with_secret();
    let dir = &cluster.folder.dir.clone();
    let [backup, restored] = ["backup", "restored"].map(|name| cluster.folder.beside().join(name));
    let range = |front_end: &Etcd| front_end.begin("kv/range", "'key': <k>").next().to_string();
    let front_end = Etcd::start(dir.clone(), "etcd", "");
    command(dir, &format!("backup {}", path(&backup))).run().done();
    enable_auth(dir);
    assert!(range(&front_end).contains("user name is empty"));
    until("it has noted the users", || dir.join("seen-users.toml").exists());
    drop(front_end);
    cluster.kill_all();

    command(&restored, &format!("restore {} --keys {}", path(&backup), path(dir))).run().done();
    let _servers = difato(["cluster", "up", path(&restored)]).spawn();
    command(&restored, "get --client 0 --space etcd bytes:k").run().done();
    let front_end = Etcd::start(restored.clone(), "etcd", "--allow-anyone");
    let answer = range(&front_end);
    assert!(answer.contains("has seen it on") && !answer.contains(SECRET), "{answer}");
    enable_auth(&restored);
    assert!(range(&front_end).contains("user name is empty"));
}

#[test]
fn a11_a_front_end_with_a_read_only_folder_serves_no_restored_space_without_users() {
    // No file mode stops root, so the folder is a read-only mount.
    let read_only = |dir: &Path, flags: &str| {
        let script = format!(
            r#"mount --bind "$1" "$1"; mount -o remount,bind,ro "$1"
               exec "$0" etcd --listen 0 --client 0 --dir "$1" {flags}"#
        );
        let words = ["--map-root-user", "--mount", "sh", "-ec", &script, DIFATO, path(dir)];
        CommandLine::new("unshare", words)
    };
    let mut cluster = cluster_with_secret();
    let dir = &cluster.folder.dir.clone();
    let [backup, restored] = ["backup", "restored"].map(|name| cluster.folder.beside().join(name));
    let front_end = serving(read_only(dir, ""));
    command(dir, &format!("backup {}", path(&backup))).run().done();
    enable_auth(dir);
    drop(front_end);
    cluster.kill_all();
    assert!(!dir.join("seen-users.toml").exists());

    command(&restored, &format!("restore {} --keys {}", path(&backup), path(dir))).run().done();
    let _servers = difato(["cluster", "up", path(&restored)]).spawn();
    command(&restored, "get --client 0 --space etcd bytes:k").run().done();
    assert_refused(read_only(&restored, ""), "its cluster was restored");
    serving(read_only(&restored, "--allow-anyone")).stop(Signal::SIGTERM);
    // A folder that can be written would have the note, had there been users.
    serving(command(&restored, "etcd --listen 0")).stop(Signal::SIGTERM);
    enable_auth(&restored);
    serving(read_only(&restored, ""));
}

#[test]
fn a_front_end_admits_itself_only_to_a_space_whose_rights_nobody_has_chosen() {
    let cluster = cluster_with_secret();
    let dir = &cluster.folder.dir;
    let reads = |client: u32| {
        let said = command(dir, &format!("get --client {client} --space etcd bytes:k")).run();
        said.stdout.contains("secret")
    };
    let front_end = |client: u32| command(dir, &format!("etcd --listen 0 --client {client}"));
    let _both = [5, 6].map(|client| serving(front_end(client)));
    assert_eq!([5, 6, 7].map(reads), [true, true, false]);

    let machine = cluster.folder.beside().join("machine");
    let export = r#""$0" client export --dir "$1" --id 8 | "$0" client install - --dir "$2""#;
    CommandLine::new("sh", ["-c", export, DIFATO, path(dir), path(&machine)]).run().done();
    assert_refused(command(&machine, "etcd --listen 0"), "client export --id 8 --etcd");

    command(dir, "space change etcd --client 0 --users 0,5").run().done();
    let sentence = assert_refused(front_end(6), "does not admit client 6");
    assert!(sentence.lines().count() == 1 && !reads(6), "{sentence}");
    difato(sentence.split('`').nth(1).unwrap().split(' ').skip(1)).run().done();
    serving(front_end(6));
    assert_eq!([5, 6, 7].map(reads), [true, true, false]);
}

#[test]
fn a14_the_check_of_an_upgrade_finds_an_open_front_end() {
    let cluster = cluster_with_secret();
    let (dir, site) = (&cluster.folder.dir, cluster.folder.beside());
    let settings = site.join("etcd.conf");
    let unit = format!(
        "ExecStart={{ argv[]=/usr/bin/difato etcd --dir {} $DAEMON_ARGS ; }}\n\
         Environment=DIFATO_CLIENT=0 ETCD_CERT_FILE=/front.crt ETCD_KEY_FILE=/front.key\n\
         EnvironmentFiles={} (ignore_errors=yes)\nId=etcd.service\nActiveState=active\n",
        path(dir),
        path(&settings)
    );
    fs::write(site.join("systemctl"), format!("#!/bin/sh\nprintf %s '{unit}'\n")).unwrap();
    fs::set_permissions(site.join("systemctl"), fs::Permissions::from_mode(0o755)).unwrap();
    let check = |lines: &str| {
        fs::write(&settings, lines).unwrap();
        difato(["etcd", "check-access"]).env("PATH", site).run()
    };
    let public = "ETCD_LISTEN_CLIENT_URLS=https://192.0.2.1:2379\n";
    for open in [public, "DAEMON_ARGS=\"--listen 192.0.2.1\""] {
        let said = check(open);
        assert!(said.code == Some(2) && said.stderr.contains("--allow-anyone"), "{said}");
        assert!(said.stderr.contains(path(&settings)), "{said}");
    }
    for line in
        ["DIFATO_ALLOW_ANYONE=true", "ETCD_TRUSTED_CA_FILE=/ca", "DAEMON_ARGS=--require-auth"]
    {
        assert!(check(&format!("{public}{line}")).done().contains("Checked 1 front end"));
    }
    check("ETCD_LISTEN_METRICS_URLS=http://0.0.0.0:2381").done();
    enable_auth(dir);
    check(public).done();
}
