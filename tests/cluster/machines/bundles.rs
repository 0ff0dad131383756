//! `cluster init --machines`, and what bundles hold and where they are refused.

use std::fs;

use nix::unistd::geteuid;
use serde_json::Value;

use super::{Site, tree};
use crate::backup::assert_refused;
use crate::test_program;

#[test]
fn init_takes_machines_as_people_type_them() {
    let site = Site::new();
    let init =
        |words: &str| site.run(&format!("rm -rf c; difato cluster init --clients 2 {words}"));
    for words in [
        "c --machines Alpha.example,fd00::2,10.0.0.3",
        "c --machines alpha.example, [fd00::2], 10.0.0.3,",
        "--machines ' alpha.example , fd00::2 10.0.0.3 ' c --f 1",
    ] {
        let made: Value = serde_json::from_str(&init(&format!("{words} --json")).done()).unwrap();
        let of = |network| [0, 1, 2].map(|id| made["servers"][id][network].as_str().unwrap());
        assert_eq!(of("trusted"), ["alpha.example:7000", "[fd00::2]:7000", "10.0.0.3:7000"]);
        assert_eq!(of("payload"), ["alpha.example:7001", "[fd00::2]:7001", "10.0.0.3:7001"]);
        assert_eq!(made["application"], "coordination");
    }
    let said = init("c --machines a,b,c,d,fd00::5 --application kv").done();
    for words in [
        "of which 2 may fail",
        "application kv",
        "7000  only from the other",
        "server 4: host on [fd00::5]:7000",
    ] {
        assert!(said.contains(words), "{said}");
    }
    for (words, why) in [
        ("c --machines a,b,c,d", "odd number"),
        ("c --machines ,", "not 0"),
        ("c --machines a,b,c --f 2", "needs 5 machines"),
        ("c --machines a,b,A", "given twice"),
        ("c --machines a,b,c:7000", "--trusted"),
        ("c --machines a,b,root@c", "~/.ssh/config"),
        ("c --machines a,b,10.0.0.300", "not the name or the address"),
        ("c --machines 'a,b,c;d'", "not the name or the address"),
        ("c --machines a,b,0.0.0.0", "not the name or the address"),
        ("--machines a, b, c", "not named"),
    ] {
        assert_refused(&init(words), 2, why);
        assert!(!site.file("c").exists());
    }
}

#[test]
fn a_bundle_has_one_partys_files_and_the_marker_only_once() {
    let site = Site::new();
    site.init();
    let files_of = |export: &str, install: &str| {
        let script = format!("rm -rf d; difato {export} --dir c | difato {install} - --dir d");
        // The installation derives these.
        let script = format!("{script}; rm d/first-settings; rm -f d/.had-clients");
        let script = format!("{script}; [ ! -e d/server.toml ] || rm d/backups.toml");
        (site.run(&script).done(), tree(&site.file("d")).join(" "))
    };
    let server = || files_of("server export --id 1", "server install");
    let (said, files) = server();
    assert!(said.contains("difato server run --dir d"), "{said}");
    let keys = "keys/guest-1.key keys/host-1.key";
    assert_eq!(files, format!("cluster.toml {keys} registers/1/fresh server.toml"));
    assert_eq!(server().1, format!("cluster.toml {keys} server.toml"));
    // The marker of release 937869b, which stayed in the operator's folder.
    fs::write(site.file("c/registers/1/fresh"), "").unwrap();
    assert_eq!(server().1, format!("cluster.toml {keys} server.toml"));
    assert_eq!(
        files_of("client export --id 2", "client install").1,
        "cluster.toml keys/client-2.key"
    );

    site.run("rm c/keys/operator.key; difato client rotate 2 --dir c").done();
    // The exported server has no list yet.
    assert_eq!(site.run("difato client revoke 3 --dir c").code, Some(1));
    site.run("difato retire --id 0 --dir c --yes").done();
    let keys = "keys/clients.key keys/guest-1.key keys/host-1.clients keys/host-1.key";
    assert_eq!(server().1, format!("clients.toml cluster.toml {keys} retired.toml server.toml"));
    site.run("cmp c/keys/host-1.clients d/keys/host-1.clients").done();
    let listed = site.run("difato client export --id 1-2 --dir c | tar t").done();
    let keys = "keys/client-1.key keys/client-2.former.key keys/client-2.key";
    assert_eq!(listed.replace('\n', " "), format!("bundle.json cluster.toml {keys} clients.toml "));

    assert_refused(&site.run("difato client export --id 3 --dir c"), 2, "revoked");
    let export = "difato server export --id 2 --dir c";
    assert_refused(&site.run(&format!("{export} >/dev/full")), 1, "export it again");
    assert_refused(
        &site.run(&format!("rm c/keys/clients.key; {export}")),
        2,
        "clients were changed",
    );
    assert_refused(&site.run(&format!("rm c/keys/host-2.key; {export}")), 2, "from your backup");
    let in_terminal = site.script(&format!(r#""$TERMINAL" '{export}'"#));
    let on_terminal = in_terminal.env("TERMINAL", test_program("terminal")).run();
    assert!(
        on_terminal.code == Some(2) && on_terminal.stdout.contains("terminal"),
        "{on_terminal}"
    );
    assert!(site.file("c/registers/2/fresh").exists(), "a failed export has used the marker");
}

#[test]
fn a_wrong_bundle_is_refused_and_changes_nothing() {
    let site = Site::new();
    site.init();
    site.run(
        "difato cluster init other --machines $M0,203.0.113.1,203.0.113.2 --clients 2 --plain
         difato cluster init nat --machines 203.0.113.1,203.0.113.2,203.0.113.3 --clients 1
         for dir in c other; do difato client export --dir $dir --id 1 >$dir-client.tar; done
         for name in c-0 c-1 other-0 other-1 nat-0; do
             difato server export --dir ${name%-*} --id ${name#*-} >$name.tar
         done
         head -c -1 c-0.tar >cut.tar; sed 's/^record_tags/Record_tags/' c-0.tar >changed.tar
         difato server install c-0.tar --dir server; echo state >server/registers/0/read
         difato client install c-client.tar --dir client
         mkdir notes; touch notes/mine; cp -r server server-before; cp -r client client-before",
    )
    .done();
    let before = tree(&site.file("."));
    for (words, why) in [
        ("server install c-0.tar --dir server", "installed already"),
        ("server install c-1.tar --dir server", "its own machine"),
        ("server install other-0.tar --dir server", "another cluster"),
        ("server install c-0.tar --dir notes", "exists already"),
        ("server install other-1.tar --dir new", "the machine of server 0"),
        ("server install nat-0.tar --dir new", "private address"),
        ("server install c-client.tar --dir new", "a client's bundle"),
        ("server install cut.tar --dir new", "cut off"),
        ("server install changed.tar --dir new", "damaged"),
        ("server install c/cluster.toml --dir new", "not a bundle"),
        ("server install - --dir new", "empty"),
        ("client install c-client.tar --dir client", "installed already"),
        ("client install other-client.tar --dir client", "another cluster"),
        ("client install c-0.tar --dir new", "a server's bundle"),
    ] {
        assert_refused(&site.run(&format!("difato {words}")), 2, why);
    }
    assert_eq!(tree(&site.file(".")), before);
    site.run("diff -r server server-before; diff -r client client-before; [ ! -e new ]").done();

    site.run(
        "rm c/keys/operator.key; difato client rotate 1 --dir c
         difato client export --dir c --id 1,2 | difato client install - --dir client
         cmp c/keys/client-1.key client/keys/client-1.key",
    )
    .done();
    assert_refused(&site.run("difato client install c-client.tar --dir client"), 2, "older");
}

#[test]
#[ignore = "needs root and namespaces: .ci/run privileged"]
fn root_gives_the_folder_to_the_units_user_and_starts_the_unit() {
    assert!(geteuid().is_root(), "this test needs root");
    let site = Site::new();
    site.init();
    site.run("mkdir lib; cp /etc/passwd .; sed -i /^difato-server:/d passwd; chmod 755 .").done();
    let on_machine = |script: &str| {
        site.run(&format!(
            "unshare --mount sh -ec 'mount --bind lib /var/lib; mount --bind passwd /etc/passwd
             {script}'"
        ))
    };
    let install =
        || on_machine("difato server export --dir c --id 0 2>&- | difato server install -");
    assert_refused(&install(), 2, "install the package");
    site.run("echo difato-server:x:54321:54322::/: >>passwd; touch unit-fails").done();
    assert_refused(&install(), 1, "Job for the unit failed; read `journalctl");
    assert_refused(&install(), 2, "installed already");
    site.run("rm -r unit-fails systemctl.log lib/difato-server/*").done();
    site.run("echo $((270 << 20)) >memory-max").done();
    let said = install();
    assert!(said.code == Some(0) && said.stderr.contains("has 300MiB of memory"), "{said}");
    assert!(site.read("systemctl.log").starts_with("enable --now difato-server\n"));

    fs::remove_file(site.file("c/keys/operator.key")).unwrap();
    on_machine(
        "difato client add --dir c; export DIFATO_DIR=/var/lib/difato-server
         difato client apply - <c/keys/clients.key; difato retire --id 1 --yes
         difato server move --id 2 --trusted 203.0.113.1:7",
    )
    .done();
    let others = "find lib/difato-server ! -uid 54321 -o ! -gid 54322 \
                  -o ! -name '*.toml' ! -name first-settings ! -name '.had-*' -perm /77";
    assert_eq!(site.run(others).done(), "");
}
