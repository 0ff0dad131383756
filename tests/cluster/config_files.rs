//! Tests files that users edit and copy. Each is either accepted, or refused with an error that
//! names the cause. No error advises a step that loses messages.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use nix::unistd::geteuid;
use shared_registers::ids::{ClientId, ServerId};
use shared_registers::layout::{VERSION, read};
use testing::processes::command::CommandOutput;
use testing::processes::command::Process;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, path, until};

use crate::up::{interrupt, up};
use crate::{DIFATO, difato};

/// A text as an editor on Windows saves it.
fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Whether `cluster.toml` parses. If so, a command gets as far as rejecting an unknown client.
fn is_read(folder: &Folder) -> bool {
    let said = folder.command("send", &["--client", "17", "hello"]);
    said.code == Some(2) && said.stderr.contains("unknown client 17")
}

#[test]
fn a_cluster_runs_from_files_that_were_edited_and_copied_by_people() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let paths = folder.paths();
    let edit = |path: PathBuf, change: &dyn Fn(String) -> Vec<u8>| {
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, change(text)).unwrap();
    };
    let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes();
    edit(paths.cluster_toml(), &|text| {
        let (settings, servers) = text.split_once("\n[[server]]\n").unwrap();
        let mut servers: Vec<_> = servers.split("\n[[server]]\n").collect();
        servers.reverse();
        let text =
            format!("# für Zürich\n{settings}\n[[server]]\n{}", servers.join("\n[[server]]\n"));
        windows(&text.replace("\"mac\"", "\"MAC\""))
    });
    // Other tools may print hexadecimal keys in upper case.
    let upper = |text: String| {
        let words = text.split('"').map(|word| match word.len() {
            64 => word.to_uppercase(),
            _ => word.to_owned(),
        });
        windows(&words.collect::<Vec<_>>().join("\""))
    };
    edit(paths.host_keys(ServerId(0)), &upper);
    edit(paths.guest_keys(ServerId(1)), &upper);
    edit(paths.client_keys(ClientId(2)), &|text| windows(&text));
    edit(paths.operator_keys(), &|text| windows(&text));
    folder.command("migrate", &["--check"]).done();
    let running = up(&folder);
    assert_eq!(folder.command("send", &["--client", "2", "hello"]).done(), "1\n");
    interrupt(running);

    folder.command("retire", &["--id", "1", "--yes"]).done();
    edit(paths.retired(), &|text| windows(&text));
    let again = folder.command("retire", &["--id", "1", "--yes"]);
    assert!(again.stderr.contains("server 1 is retired already"), "{again}");
}

/// Release 0.7.0 has read all of these.
#[test]
fn other_encodings_name_their_file_and_a_migration_converts_them() {
    let folder = Builder::new(DIFATO).application("coordination").encrypted().init();
    crate::members::change(&folder.dir, "add");
    folder.command("retire", &["--id", "1", "--yes"]).done();
    let unmarked = |text: &str| text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    let latin_1 = |text: &str| [b"# f\xfcr Z\xfcrich\n", text.as_bytes()].concat();
    let old_mac = |text: &str| text.replace('\n', "\r").into();
    let from_web = |text: &str| text.replace(" = ", "\u{a0}=\u{feff}").into();
    let forms: [fn(&str) -> Vec<u8>; 5] = [utf16, unmarked, latin_1, old_mac, from_web];
    let export = ["server", "export", "--id", "0"].as_slice();
    let get = ["get", "--client", "2", "k"].as_slice();
    for (name, command) in [
        ("cluster.toml", get),
        ("clients.toml", get),
        ("keys/client-2.key", get),
        ("keys/spaces/default.key", &["client", "export", "--id", "2"]),
        ("server.toml", export),
        ("retired.toml", export),
        ("keys/host-0.key", export),
        ("keys/clients.key", export),
    ] {
        let file = folder.dir.join(name);
        let text = fs::read_to_string(&file).unwrap();
        for (index, form) in forms.iter().enumerate() {
            fs::write(&file, form(&text)).unwrap();
            let said = difato(command.iter().copied()).env("DIFATO_DIR", &folder.dir).run();
            let is_told = said.stderr.contains(name) && said.stderr.contains("difato migrate");
            assert!(said.code == Some(2) && is_told, "{name}, form {index}: {said}");
            let said = folder.command("migrate", &["--check"]);
            assert!(said.code == Some(1) && said.stdout.contains(name), "{name}, {index}: {said}");
            folder.command("migrate", &[]).done();
            let converted = fs::read_to_string(&file).unwrap();
            assert_eq!(converted.trim_start_matches("# für Zürich\n"), text, "form {index}");
        }
    }
}

#[test]
fn no_migration_guesses_the_encoding_of_a_value() {
    let folder = Builder::new(DIFATO).init();
    assert!(is_read(&folder));
    let file = folder.paths().cluster_toml();
    let text = fs::read_to_string(&file).unwrap();
    let (before, after) = text.split_once("echo-sized\"").unwrap();
    let line = before.lines().count();
    let guessed = [before.as_bytes(), b"z\xe4hler\"", after.as_bytes()].concat();
    fs::write(&file, &guessed).unwrap();
    let said = folder.command("send", &["--client", "17", "hello"]);
    assert!(said.code == Some(2) && said.stderr.contains("save it as UTF-8"), "{said}");
    assert!(!said.stderr.contains("cluster init"), "{said}");
    let said = folder.command("migrate", &[]);
    assert_eq!(said.code, Some(2), "{said}");
    assert!(said.stderr.contains(&format!("line {line} is not in UTF-8")), "{said}");
    assert_eq!(fs::read(&file).unwrap(), guessed);
}

/// No error about an existing cluster folder advises creating a new cluster there.
#[test]
fn a_new_cluster_is_suggested_only_where_there_is_none() {
    let folder = Builder::new(DIFATO).init();
    let file = folder.paths().cluster_toml();
    let send = || folder.command("send", &["--client", "0", "hello"]);
    for lost in ["empty", "gone"] {
        match lost {
            "empty" => fs::write(&file, "").unwrap(),
            _ => fs::remove_file(&file).unwrap(),
        }
        let said = send();
        assert_eq!(said.code, Some(2), "{said}");
        assert!(said.stderr.contains("put back a copy"), "{lost}: {said}");
        assert!(!said.stderr.contains("init"), "{lost}: {said}");
    }
    fs::remove_dir_all(&folder.dir).unwrap();
    assert!(send().stderr.contains("difato cluster init"), "{}", send());
}

/// After an upgrade all servers have files of the release before.
#[test]
fn register_files_of_another_release_are_left_alone_and_nobody_is_told_to_remove_them() {
    let folder = Builder::new(DIFATO).init();
    let _permit = Permit::wait();
    interrupt(up(&folder));
    let files = ServerId::all(3).map(|id| folder.paths().read_file(id));
    let files: Vec<_> = files.collect();
    for file in &files {
        let words = File::options().write(true).open(file).unwrap();
        words.write_all_at(&(VERSION - 1).to_le_bytes(), 8 * read::VERSION as u64).unwrap();
    }
    for (id, file) in files.iter().enumerate() {
        let before = fs::read(file).unwrap();
        let id = id.to_string();
        let args = ["host-agent", "--dir", path(&folder.dir), "--id", &id];
        let said = difato(args).env("DIFATO_LOG", "off").run();
        assert_eq!(said.code, Some(2), "{said}");
        assert!(said.stderr.contains("start the release of DifATo that wrote it"), "{said}");
        assert!(!said.stderr.contains("remove"), "{said}");
        assert!(fs::read(file).unwrap() == before, "{} was changed", file.display());
    }
}

/// Processes that resolve names only through the test's `/etc/hosts`. They are killed on drop.
struct Named {
    dir: PathBuf,
    hosts: PathBuf,
    children: Vec<(&'static str, u16, Process)>,
}

impl Named {
    /// Copies the cluster folder for the servers, with host names in `cluster.toml`.
    fn new(folder: &Folder) -> Named {
        let dir = folder.beside().join("named");
        let copied = Command::new("cp").arg("-a").arg(&folder.dir).arg(&dir).status().unwrap();
        assert!(copied.success());
        let file = dir.join("cluster.toml");
        let mut text = fs::read_to_string(&file).unwrap();
        for (id, name) in NAMES.iter().enumerate() {
            text = text.replace(&format!("\"{}:", address(folder, id)), &format!("\"{name}:"));
        }
        fs::write(&file, text).unwrap();
        fs::write(folder.beside().join("nsswitch.conf"), "hosts: files\n").unwrap();
        let hosts = folder.beside().join("hosts");
        fs::write(&hosts, "").unwrap();
        Named { dir, hosts, children: Vec::new() }
    }

    fn start(&mut self, role: &'static str, id: u16) {
        let log = File::options().create(true).append(true).open(self.log(role, id)).unwrap();
        let script = "mount --bind \"$1/hosts\" /etc/hosts && mount --bind \"$1/nsswitch.conf\" \
                      /etc/nsswitch.conf && shift && exec \"$@\"";
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "sh", "-c", script, "sh", path(self.hosts.parent().unwrap()), DIFATO])
            .args([role, "--dir", path(&self.dir), "--id", &id.to_string()])
            .args(["--supervised-by", &std::process::id().to_string()])
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        self.children.push((role, id, Process::spawn(&mut command)));
    }

    fn kill(&mut self, server: u16) {
        self.children.retain(|(_, id, _)| *id != server);
    }

    fn log(&self, role: &str, id: u16) -> PathBuf {
        self.hosts.with_file_name(format!("{role}-{id}.log"))
    }

    fn says(&self, role: &str, id: u16, words: &str) -> bool {
        fs::read_to_string(self.log(role, id)).unwrap().contains(words)
    }
}

const NAMES: [&str; 3] = ["alpha.example", "beta.example", "gamma.example"];

fn address(folder: &Folder, id: usize) -> String {
    let cluster = shared_registers::cluster::Cluster::load(&folder.paths()).unwrap();
    cluster.servers[id].trusted.ip().to_string()
}

/// Clients here know numeric addresses, so that only the servers' look-ups are tried.
#[test]
#[ignore = "needs root and namespaces: .ci/run privileged"]
fn servers_that_have_names_find_each_other_also_when_a_name_comes_late_or_moves() {
    assert!(geteuid().is_root(), "this test needs root");
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let mut servers = Named::new(&folder);
    let mut addresses = [0, 1, 2].map(|id| address(&folder, id));
    let hosts = |addresses: &[String], known: &[usize]| {
        known.iter().map(|id| format!("{} {}\n", addresses[*id], NAMES[*id])).collect::<String>()
    };
    fs::write(&servers.hosts, hosts(&addresses, &[0, 2])).unwrap();
    // Server 2 has two addresses, and nothing listens on one of them.
    let nobody = format!("{}2 {}\n", addresses[2], NAMES[2]);
    File::options()
        .append(true)
        .open(&servers.hosts)
        .unwrap()
        .write_all(nobody.as_bytes())
        .unwrap();
    for role in ["host-agent", "guest-replica"] {
        (0..3).for_each(|id| servers.start(role, id));
    }
    let send = |message| -> CommandOutput { folder.command("send", &["--client", "0", message]) };
    assert_eq!(send("without beta").done(), "1\n");
    until("server 1 says that it waits for its name", || {
        let words = "cannot find beta.example:";
        servers.says("host-agent", 1, words) && servers.says("guest-replica", 1, words)
    });
    fs::write(&servers.hosts, hosts(&addresses, &[0, 1, 2])).unwrap();
    let has_delivered = |id: usize, order| {
        until(&format!("server {id} has delivered order {order}"), || {
            folder.query_status().swap_remove(id).is_ok_and(|status| status.delivered.0 >= order)
        });
    };
    has_delivered(1, 1);

    // The others dial server 0.
    let moved = format!("{}1", addresses[0]);
    servers.kill(0);
    let file = folder.paths().cluster_toml();
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace(&format!("\"{}:", addresses[0]), &format!("\"{moved}:")))
        .unwrap();
    addresses[0] = moved;
    fs::write(&servers.hosts, hosts(&addresses, &[0, 1, 2])).unwrap();
    servers.start("host-agent", 0);
    servers.start("guest-replica", 0);
    assert_eq!(send("alpha has moved").done(), "2\n");
    has_delivered(0, 2);
}

#[test]
fn init_takes_names_and_says_what_is_none() {
    let folder = Builder::new(DIFATO).init();
    let init = |name: &str, trusted: &str| {
        let dir = folder.beside().join(name);
        difato(["cluster", "init", path(&dir), "--trusted", trusted, "--application", "KV"]).run()
    };
    let said = init("good", "alpha.example:7000,[fd00::2]:7000,10.0.0.3:7000").done();
    assert!(said.contains("host on alpha.example:7000, guest on"), "{said}");
    let text = fs::read_to_string(folder.beside().join("good/cluster.toml")).unwrap();
    assert!(text.contains("trusted = \"alpha.example:7000\""), "{text}");
    for (name, wrong) in [("port", "alpha,beta:1,gamma:1"), ("typed", "10.0.1:7000,beta:1,gamma:1")]
    {
        let said = init(name, wrong);
        assert_eq!(said.code, Some(2), "{said}");
        assert!(said.stderr.contains("neither ADDRESS:PORT nor NAME:PORT"), "{said}");
    }
    let twice = init("twice", "alpha:1,Alpha.:1,gamma:1");
    assert!(twice.stderr.contains("alpha:1 is given twice"), "{twice}");
    assert!(!folder.beside().join("twice").exists());
}

#[test]
fn addresses_that_other_machines_cannot_reach_get_a_warning() {
    let temp = tempfile::tempdir().unwrap();
    let init = |name: &str, flags: &str| {
        let dir = temp.path().join(name);
        let said = difato(["cluster", "init", path(&dir)]).args(flags.split(' ')).run();
        assert_eq!(said.code, Some(0), "{said}");
        said
    };
    let three = "192.0.2.1:7000,192.0.2.2:7000,gamma.example:7000";
    for (given, missing) in [("--payload", "--trusted"), ("--trusted", "--payload")] {
        let said = init(given, &format!("{given} {three}"));
        assert!(said.stderr.contains("works only on one machine"), "{said}");
        assert!(said.stderr.contains(missing) && !said.stderr.contains(given), "{said}");
    }
    let both = init("both", &format!("--payload {three} --trusted a:1,b:1,c:1"));
    assert!(both.stderr.is_empty() && !both.stdout.contains("cluster up"), "{both}");
    let one = init("one", "--payload 192.0.2.1:1,192.0.2.1:2,192.0.2.1:3");
    assert!(one.stderr.is_empty() && one.stdout.contains("cluster up"), "{one}");
    let moving = difato("server move --id 0 --trusted 127.0.0.1:1".split(' '));
    let moved = moving.env("DIFATO_DIR", temp.path().join("both")).run();
    assert!(moved.stderr.contains("the trusted address 127.0.0.1:1"), "{moved}");
}

#[test]
fn a_typo_in_application_is_not_answered_with_a_new_cluster() {
    for (made, typed, advice) in [
        ("coordination", "cordination", "set application = \"coordination\" in"),
        ("coordination", "kv", "set application = \"coordination\" in"),
        ("kv", "vk", "check the spelling of `application` in"),
    ] {
        let folder = Builder::new(DIFATO).application(made).init();
        folder.set("application", &format!("{typed:?}"));
        let said = folder.command("get", &["k"]);
        assert_eq!(said.code, Some(2), "{said}");
        assert!(said.stderr.contains(advice) && !said.stderr.contains("cluster init"), "{said}");
    }
}

#[test]
fn errors_in_clients_toml_name_their_line() {
    let folder = Builder::new(DIFATO).application("coordination").init();
    crate::members::change(&folder.dir, "add");
    let file = folder.dir.join("clients.toml");
    let whole = fs::read_to_string(&file).unwrap();
    for (from, to, named) in [
        ("\nrevoked = []", "\nrevoked = [x]", "line 4, revoked: "),
        ("\nclients =", "\ncleints =", "line 3, cleints: unknown field"),
        ("\nclient = 4", "", "line 6: missing field `client`"),
        ("\nclients = 5", "", "clients.toml: missing field `clients`"),
    ] {
        fs::write(&file, whole.replace(from, to)).unwrap();
        let said = folder.command("get", &["k"]);
        assert!(said.code == Some(2) && said.stderr.contains(named), "{named}: {said}");
    }
}
