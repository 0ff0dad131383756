//! Tests the checks before a machine gets a package. Each refusal must leave all machines as they
//! were. [`previous`] makes the whole upgrade, with the programs of release 0.7.0.

mod previous;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use testing::processes::origin::begin_at_level;
use testing::processes::until;

use super::Fleet;

/// `MACHINE.bin` has the programs that only this machine has. Each machine gets its own folders
/// for a front end and an exporter.
const OWN_FILES: &str = r#"
    PATH=$SITE/$MACHINE.bin:$PATH
    command=$(printf %s "$command" |
        sed "s|/var/lib/difato-etcd|$MACHINE.etcd|g; s|/var/lib/difato-exporter|$MACHINE.exporter|g")
"#;
/// Like the stand-in for dpkg, it leaves the package in `MACHINE.deb`.
const APT_GET: &str = r#"for file; do :; done; cp "$file" "$MACHINE.deb""#;
/// Calls the installation interrupted, which counts as none, until the machine gets a package.
const DPKG_WITHOUT_DIFATO: &str = r#"
    [ "$1" = --audit ] || exec "$SITE/bin/dpkg" "$@"
    [ -e "$MACHINE.deb" ] || echo "difato is only half installed"
"#;
const MISSING: &str = "exit 127";
const RELEASE_0_6: &str = r#"[ "$1" = --version ] || exit 2; echo difato 0.6.0"#;
/// Prints what an installation, a restart, a new key or a forgotten copy of a package would change.
const TRACES: &str = r#"
    find . -maxdepth 1 -name '*.deb' -o -name 'new.??????' | sort
    grep -v is-active systemctl.log || true
    find 127.* *.home *.etcd *.exporter \( -name '*.toml' -o -name '*.key' \) -type f |
        sort | xargs cksum
"#;

const UPGRADE: &str = "server upgrade package";
const UPDATE: &str = "client update --package package";
const SET_UP: &str = "client setup b --package package";
const CHANGE: &str = "cluster change --yes --machines $M0,$M1,$M3,$M4,$M2 --package package";
const REPLACE_KEYS: &str =
    "cluster replace-keys --yes --keys cluster.keys --machines $M0,$M1,$M3 --package package";

impl Fleet {
    /// A fleet whose operator has the file `package`.
    fn with_package() -> Fleet {
        let fleet = Fleet::new();
        fleet.site.hook(OWN_FILES);
        fleet.write_program("bin/apt-get", APT_GET);
        fleet.run(r"printf '!<arch>\ndebian-binary\ndifato' >package");
        fleet
    }

    /// The same with three servers, and with the listed machine `a`.
    fn awaiting_package() -> Fleet {
        let fleet = Fleet::with_package();
        fleet.init("--machines $M0,$M1,$M2 --plain");
        fleet.change("");
        fleet.run("difato client setup --dir c a");
        fleet
    }

    /// `name` may have variables, such as `$M0`.
    fn write_program(&self, name: &str, script: &str) {
        let name = self.run(&format!("mkdir -p $(dirname {name}); rm -f {name}; printf %s {name}"));
        let file = self.site.file(&name);
        fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(file, Permissions::from_mode(0o755)).unwrap();
    }

    /// Runs a command line that must fail with all these `words`, and must touch no machine.
    #[track_caller]
    fn is_refused(&self, line: &str, code: i32, words: &[&str]) {
        let before = self.run(TRACES);
        let said = self.try_run(&format!("{line} --dir c"));
        let has_words = words.iter().all(|word| said.stderr.contains(word));
        assert!(said.code == Some(code) && has_words, "{said}");
        assert_eq!(self.run(TRACES), before, "{said}");
    }

    #[track_caller]
    fn all_refuse(&self, commands: &[&str], words: &[&str]) {
        for command in commands {
            self.is_refused(&format!("difato {command}"), 2, words);
        }
    }

    /// The same for a take-over from the machines `b`, `d` and `e`. The first two lack difato, and
    /// `e` has the program `last`.
    #[track_caller]
    fn take_over_is_refused(&self, last: &str, words: &str) {
        for (machine, program) in [("b", MISSING), ("d", MISSING), ("e", last)] {
            self.write_program(&format!("{machine}.bin/dpkg"), DPKG_WITHOUT_DIFATO);
            self.write_program(&format!("{machine}.bin/difato"), program);
        }
        let before = self.run(TRACES);
        let said =
            self.try_run("difato etcd take-over --dir c --yes --machines b,d,e --package package");
        assert!(said.code != Some(0) && said.stderr.contains(words), "{said}");
        assert_eq!(self.run(TRACES), before, "{said}");
    }

    /// Whether each of these machines, such as `$M0 a`, has got the package.
    fn have_package(&self, machines: &str) -> bool {
        self.try_run(&format!("for m in {machines}; do cmp package $m.deb; done")).code == Some(0)
    }
}

#[test]
fn one_machine_before_0_7_0_keeps_the_package_from_all() {
    let fleet = Fleet::awaiting_package();
    fleet.write_program("$M3.bin/dpkg", DPKG_WITHOUT_DIFATO);
    let advice = ["it has difato 0.6.0", "finish-upgrade --expire-keys", "difato migrate --dir"];
    for (machine, commands) in
        [("$M2", &[UPGRADE, CHANGE][..]), ("a", &[UPGRADE, UPDATE]), ("b", &[SET_UP])]
    {
        fleet.write_program(&format!("{machine}.bin/difato"), RELEASE_0_6);
        let name = fleet.run(&format!("printf %s {machine}"));
        let named = if machine == "$M2" { name } else { format!("because of {name}:") };
        fleet.all_refuse(commands, &[&advice[..], &[&named]].concat());
        fleet.run(&format!("rm -r {machine}.bin"));
    }

    fleet.take_over_is_refused(RELEASE_0_6, "of e: it has difato 0.6.0");

    fleet.run(&format!("rm b.bin/difato; difato {SET_UP} --dir c"));
    assert!(fleet.have_package("b"));
}

#[test]
fn one_file_that_the_new_release_would_not_read_keeps_the_package_from_all() {
    let fleet = Fleet::awaiting_package();
    fleet.run("for d in $M2.etcd a.exporter $M4 b.etcd; do mkdir $d; cp c/cluster.toml $d; done");
    for machine in ["$M3", "$M4", "b"] {
        fleet.write_program(&format!("{machine}.bin/dpkg"), DPKG_WITHOUT_DIFATO);
    }
    let as_utf_16 = "iconv -t UTF-16";
    let with_fixed_keys = "grep -v ^guest_keys";
    for (file, edit, commands) in [
        ("$M2/server.toml", as_utf_16, &[UPGRADE][..]),
        ("$M2.etcd/cluster.toml", with_fixed_keys, &[UPGRADE]),
        ("$SITE/a.home/.config/difato/cluster.toml", with_fixed_keys, &[UPGRADE, UPDATE]),
        ("a.exporter/cluster.toml", as_utf_16, &[UPDATE]),
        ("$M4/cluster.toml", with_fixed_keys, &[CHANGE]),
        ("b.etcd/cluster.toml", as_utf_16, &[SET_UP]),
    ] {
        let dir = fleet.run(&format!("cp {file} good; {edit} good >{file}; dirname {file}"));
        let dir = dir.trim_end();
        let words = [format!("would not read {dir} "), format!("`difato migrate --dir {dir}`")];
        fleet.all_refuse(commands, &[&words[0], &words[1]]);
        fleet.run(&format!("cat good >{file}"));
    }

    // This process stands for a front end whose file of settings has a comment in Latin-1.
    fleet.run(r"printf '# Z\374rich\n' >etcd.yaml");
    let front_end = "mkfifo idle; exec sh -c 'read line <>idle' sh --config-file $SITE/etcd.yaml";
    let front_end = fleet.site.script(front_end).spawn();
    until("it runs", || {
        fs::read(format!("/proc/{}/cmdline", front_end.pid()))
            .is_ok_and(|line| line.starts_with(b"sh"))
    });
    fleet.write_program("a.bin/systemctl", &format!("echo {}", front_end.pid()));
    fleet.all_refuse(&[UPDATE], &["etcd.yaml, the settings of its front end"]);
    fleet.run(&format!("echo '# Zürich' >etcd.yaml; difato {UPDATE} --dir c"));
    assert!(fleet.have_package("a"));
}

#[test]
fn a_package_may_be_of_0_7_0_but_of_no_earlier_release() {
    let fleet = Fleet::awaiting_package();
    let unpacks_other = r#"
        [ "$1" = --extract ] || exec "$SITE/bin/dpkg-deb" "$@"
        mkdir -p "$3/usr/bin"; cp "$SITE/other/difato" "$3/usr/bin"
    "#;
    for machine in ["$M1", "a"] {
        fleet.write_program(&format!("{machine}.bin/dpkg-deb"), unpacks_other);
    }
    fleet.write_program("other/difato", RELEASE_0_6);
    fleet.all_refuse(&[UPGRADE, UPDATE], &["the new one has difato 0.6.0"]);
    fleet.write_program("other/difato", &RELEASE_0_6.replace("0.6", "0.7"));
    fleet.run(&format!("difato {UPDATE} --dir c"));
    assert!(fleet.have_package("a"));
}

#[test]
fn a_client_machine_that_cannot_be_checked_keeps_its_package_and_holds_up_no_other() {
    let fleet = Fleet::awaiting_package();
    fleet.run("difato client setup --dir c b; difato client setup --dir c d");
    fleet.run("touch a.down; echo arm64 >b.architecture");
    let said = fleet.ends_with(&format!("difato {UPDATE} --dir c"), 1, "has missed a (");
    assert!(said.contains("b (the package is for amd64"), "{said}");
    assert_eq!(["a", "b", "d"].map(|machine| fleet.have_package(machine)), [false, false, true]);
}

#[test]
fn no_package_is_installed_until_the_last_upgrade_is_known_to_be_finished() {
    let fleet = Fleet::with_package();
    fleet.init("--machines $M0,$M1,$M2 --plain");
    begin_at_level(&fleet.site.file("c"), 4);
    let (for_ansible, for_new) = ("server check-upgrade", "server check-upgrade --new-machine");
    fleet.run(&format!("difato {for_new} --dir c"));
    fleet.install(3);
    fleet.run(
        r#"difato client export --dir c --id 1 --to a
           printf '[[machine]]\nname = "a"\nclient = 1\nuser = true\n' >>c/machines.toml"#,
    );
    for machine in ["$M3", "$M4", "b"] {
        fleet.write_program(&format!("{machine}.bin/dpkg"), DPKG_WITHOUT_DIFATO);
    }
    let all = [UPGRADE, UPDATE, SET_UP, CHANGE, REPLACE_KEYS, for_ansible, for_new];
    let finish = "difato cluster finish-upgrade --dir c";
    fleet.all_refuse(&all, &["its level is below 5", &format!("`{finish}`"), "difato migrate"]);
    fleet.take_over_is_refused(MISSING, "difato cluster finish-upgrade");
    fleet.run(&format!("{finish} --yes"));

    fleet.run("cp c/cluster.toml good; grep -v ^guest_keys good >c/cluster.toml");
    let advice = ["it has fixed keys", &format!("`{finish} --expire-keys`"), "difato migrate"];
    fleet.all_refuse(&[UPGRADE, UPDATE, SET_UP, REPLACE_KEYS, for_ansible], &advice);
    fleet.all_refuse(&[CHANGE], &["difato migrate"]);
    fleet.take_over_is_refused(MISSING, "difato migrate");
    fleet.run(&format!("cat good >c/cluster.toml; difato {for_ansible} --dir c"));

    fleet.stop("$M0 $M1");
    for command in [UPDATE, for_ansible] {
        fleet.is_refused(&format!("difato {command}"), 1, &["too few servers say"]);
    }
}

#[test]
fn one_open_front_end_keeps_the_package_from_all() {
    let fleet = Fleet::awaiting_package();
    let with_front_end = r#"
        [ "$1" = show ] || exec "$SITE/bin/systemctl" "$@"
        [ "$3" = '*.service' ] || exec echo 0
        echo "ExecStart={ argv[]=difato etcd --dir $SITE/c --client 0 --listen 192.0.2.1 ; }"
        echo "EnvironmentFiles=$SITE/etcd.conf (ignore_errors=yes)"
        echo Id=difato-etcd.service; echo ActiveState=active
    "#;
    let words = ["difato-etcd.service lets anyone", "--allow-anyone", "DIFATO_ALLOW_ANYONE=true"];
    fleet.write_program("$M2.bin/systemctl", with_front_end);
    fleet.all_refuse(&[UPGRADE], &words);
    fleet.run("mv $M2.bin a.bin");
    fleet.all_refuse(&[UPGRADE, UPDATE], &words);
    fleet.run(&format!("echo DIFATO_ALLOW_ANYONE=true >etcd.conf; difato {UPDATE} --dir c"));
    assert!(fleet.have_package("a"));
}
