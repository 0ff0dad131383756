//! A generation has one program, which is named by its digest (J1 to J7).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use testing::processes::background::Background;
use testing::processes::clients::Caller;
use testing::processes::{Folder, until};

use super::Fleet;
use crate::DIFATO;
use crate::backup::assert_refused;
use crate::ledgers::{Journal, ask, variant};

const CHANGE: &str = "difato cluster change --dir c --yes";

impl Fleet {
    /// Three machines that were set up over ssh with this variant of the ledger.
    fn with_ledger(name: &str) -> Fleet {
        let fleet = Fleet::new();
        let file = fleet.ledger(name);
        fleet.init(&format!("--machines $M0,$M1,$M2 --guest {file}"));
        fleet.change("");
        fleet
    }

    /// Writes a variant of the ledger, and returns the file's name.
    pub(super) fn ledger(&self, name: &str) -> String {
        let file = variant(self.site.temp.path(), name);
        file.file_name().unwrap().to_str().unwrap().to_owned()
    }

    fn digest(&self, file: &str) -> String {
        self.run(&format!("sha256sum {file}"))[..64].to_owned()
    }

    /// A client with its own copy of the operator's files, which it updates when it follows.
    fn caller(&self, id: u32) -> Caller {
        let temp = tempfile::tempdir().unwrap();
        let dir = self.site.file(&format!("app-{id}"));
        let at = dir.display();
        self.run(&format!(
            "rm -rf {at}; difato client export --dir c --id {id} | difato client install - --dir {at}"
        ));
        let mut folder = Folder::existing(DIFATO, temp, "c");
        folder.dir = dir;
        Caller::new(&folder, id)
    }

    fn send(&self, request: &str) -> String {
        let line = self.run(&format!("difato send --dir c --client 3 --replies '{request}'"));
        line.trim_end().split_once(' ').unwrap().1.to_owned()
    }

    #[track_caller]
    fn assert_refuses(&self, script: &str, why: &str) {
        assert_refused(&self.try_run(script), 2, why);
    }
}

#[test]
fn new_rules_and_encodings_undo_no_answer_and_an_old_folder_brings_no_program_back() {
    let fleet = Fleet::with_ledger("1");
    fleet.run("cp -a c old");
    let (caller, answered) = (fleet.caller(1), Arc::new(AtomicUsize::new(0)));
    let count = answered.clone();
    let load = Background::start(move |stop| {
        let mut journal = Journal::default();
        journal.enter(&caller, "deposit ann 1000000");
        while !stop.is_requested() {
            journal.enter(&caller, "pay ann bob 1");
            count.fetch_add(1, Ordering::Relaxed);
            thread::sleep(Duration::from_millis(5));
        }
        (journal, caller)
    });
    let await_load = || {
        let before = answered.load(Ordering::Relaxed);
        until("two more payments", || answered.load(Ordering::Relaxed) >= before + 2);
    };
    let files = ["1", "2", "3"].map(|name| fleet.ledger(name));
    let digests = files.each_ref().map(|file| fleet.digest(file));
    for next in [1, 2] {
        await_load();
        let said = fleet.change(&format!("--guest {}", files[next]));
        let (from, to) = (&digests[next - 1][..8], &digests[next][..8]);
        assert!(said.contains(&format!("The program changes from {from} to {to}.")), "{said}");
        assert!(!said.contains("Listening"), "both versions are private: {said}");
    }
    let mut all = digests.clone();
    all.sort();
    assert_eq!(fleet.run("ls c/programs"), all.join("\n") + "\n");
    assert_eq!(fleet.run("ls $M1/programs"), format!("{}\n", digests[2]));

    // The old folder names the first program, and has no other.
    let status = fleet.run("difato status --dir old");
    assert!(status.contains(&digests[2]) && !status.contains("not report"), "{status}");
    let edit = |from: &str, to: &str| fleet.run(&format!("sed -i s/{from}/{to}/ $M0/cluster.toml"));
    edit(&digests[2], &digests[0]);
    fleet.assert_refuses(CHANGE, "names another program than the first host");
    edit(&digests[0], &digests[2]);
    let replace = "difato cluster change --dir old --yes --machines $M0,$M1,$M3";
    let refused = fleet.try_run(replace);
    let lacking = format!("the program {} is needed", &digests[2][..8]);
    assert!(refused.code == Some(2) && refused.stderr.contains(&lacking), "{refused}");
    assert_eq!(fleet.cluster("old").application, format!("sha256:{}", digests[2]));
    // A folder that has the files of a server takes nothing from the guests. The hosts decide then.
    fleet.run(&format!(
        "cp -a old stale; sed -i s/{}/{}/ stale/cluster.toml; mkdir -p stale/registers/0; touch stale/registers/0/fresh
         for m in $M0 $M1 $M2; do difato server prepare --dir $m >$m.pub; done
         difato cluster plan --dir stale $M0.pub $M1.pub $M2.pub
         grep -q '^program = .{}' stale/plan.toml",
        digests[2], digests[0], digests[2]
    ));
    let said = fleet.run("difato cluster change --dir old --yes");
    assert!(said.contains(&format!("The program is {}.", &digests[2][..8])), "{said}");
    fleet.run(&format!("{replace} --guest {}", files[2]));
    await_load();
    let (journal, caller) = load.finish();
    journal.assert_is_true(&caller);
    assert!(ask(&caller, "audit").starts_with("v3 "));
    fleet.run(&format!("cmp {} $M3/programs/{}", files[2], digests[2]));
}

#[test]
fn a_wrong_file_gets_one_sentence_before_the_seal_and_the_cluster_keeps_serving() {
    let fleet = Fleet::with_ledger("2");
    let (caller, mut journal) = (fleet.caller(1), Journal::default());
    journal.enter(&caller, "deposit ann 100");
    let good = fleet.ledger("3");
    fleet.run(&format!(
        r#"cp {good} foreign; printf '\363\0' | dd of=foreign bs=1 seek=18 conv=notrunc status=none
           sed 's/takes trial 1/takes nothing/' {good} >older
           sed 's|/lib\(64\)\?/ld-linux|/lib\1/ld-other|' {good} >other-libc"#
    ));
    let id = fleet.cluster("c").id();
    for (file, why) in [
        ("missing", "missing does not exist"),
        ("c", "c is a folder"),
        ("c/cluster.toml", "is not a program for Linux"),
        ("/bin/sh", "is not a DifATo application"),
        ("foreign", "foreign was built for riscv64, but server 0"),
        ("older", "older was built with the library of release 0.6 or earlier"),
        ("other-libc", "does not start on this machine (it needs another C library"),
        (&fleet.ledger("3 unsandboxed"), "does not start on this machine"),
        (&fleet.ledger("3 cannot-restore"), "cannot restore the state"),
        (&fleet.ledger("1"), "cannot restore the state"),
        (&fleet.ledger("3 other-name"), r#""other-ledger", but the state belongs to "ledger""#),
    ] {
        fleet.assert_refuses(&format!("{CHANGE} --guest {file}"), why);
        assert_eq!(fleet.run("[ ! -e c/plan.toml ]; ls c/programs | wc -l"), "1\n", "{file}");
        journal.enter(&caller, "pay ann bob 1");
    }
    assert_eq!(fleet.cluster("c").id(), id);
    // A download loses the mode.
    fleet.run(&format!("chmod 600 {good}; {CHANGE} --guest {good}"));
    journal.assert_is_true(&caller);
}

#[test]
fn j5_a_cluster_whose_snapshots_differ_is_not_sealed_and_a_restore_mends_it() {
    let fleet = Fleet::with_ledger("1 hash-order");
    let (caller, mut journal) = (fleet.caller(1), Journal::default());
    journal.enter(&caller, "deposit ann 100");
    let fixed = fleet.ledger("1");
    for flags in ["", &format!("--guest {fixed}")] {
        let said = fleet.try_run(&format!("{CHANGE} {flags}"));
        let why = "nothing was sealed, because the guests' snapshots differ";
        assert!(said.code == Some(1) && said.stderr.contains(why), "{said}");
        journal.enter(&caller, "pay ann bob 1");
    }
    let keys = fleet.try_run("difato cluster replace-keys --dir c --keys keys --yes");
    assert_refused(&keys, 1, "nothing was changed, because the guests' snapshots differ");
    fleet.run("back-up monday");
    fleet.stop("$M0 $M1 $M2");
    fleet.run(&format!("{CHANGE} --backup monday --guest {fixed} --replay"));
    fleet.change("");
    journal.assert_is_true(&fleet.caller(1));
}

#[test]
fn j7_a_restore_after_a_total_loss_uses_the_program_of_the_backup() {
    let fleet = Fleet::with_ledger("1");
    let (caller, mut journal) = (fleet.caller(1), Journal::default());
    journal.enter(&caller, "deposit ann 100");
    journal.enter(&caller, "pay ann bob 100");
    let [first, second] = ["1", "2"].map(|name| fleet.ledger(name));
    let digest = fleet.digest(&first);
    fleet.run("back-up monday; difato cluster save-keys --dir c keys");
    fleet.change(&format!("--guest {second} --keys keys"));
    let said = fleet.run("difato backup --check monday --dir c");
    assert!(said.contains(&digest) && said.contains("The folder c has it."), "{said}");

    fleet.stop("$M0 $M1 $M2");
    fleet.run("rm -r c $M0 $M1 $M2");
    let said = fleet.run("difato backup --check monday --dir c --keys keys");
    assert!(said.contains("does NOT have it") && said.contains("and that program"), "{said}");
    let restore = "difato cluster restore monday --dir c --keys keys --yes";
    fleet.assert_refuses(restore, &format!("the program {} is needed", &digest[..8]));
    fleet.assert_refuses(&format!("{restore} --guest {second}"), "execute the last 2 requests");
    let other = fleet.ledger("2 other-name");
    let refused = fleet.try_run(&format!("{restore} --guest {other} --replay"));
    assert!(refused.code == Some(2) && refused.stderr.contains("other-ledger"), "{refused}");
    fleet.run(&format!("{restore} --guest {first}"));
    journal.assert_is_true(&fleet.caller(1));
    assert_eq!(fleet.send("balance bob"), "v1 balance 100");
}

#[test]
fn the_steps_without_ssh_take_the_file_and_check_its_digest() {
    let fleet = Fleet::new();
    let [first, second, failing] = ["1", "2", "2 fails-later"].map(|name| fleet.ledger(name));
    let unfit = fleet.ledger("1 unsandboxed");
    fleet.init(&format!("--f 0 --machines $M0 --guest {first}"));
    let (good, bad) = (fleet.digest(&first), fleet.digest(&unfit));
    fleet.run(&format!(
        "cp -a c other; sed -i s/{good}/{bad}/ other/cluster.toml; cp {unfit} other/programs/{bad}
         difato server export --dir other --id 0 >bundle"
    ));
    fleet.assert_refuses("difato server install bundle --dir $M0", "does not start");
    // A bundle carries the program too.
    fleet.install(1);
    assert_eq!(fleet.send("deposit ann 100"), "v1 entry 1: deposited 100");
    fleet.run("difato server prepare --dir $M0 >0.pub");
    let plan = "difato cluster plan --dir c";
    fleet.run(&format!("{plan} 0.pub --guest {failing}; grep -q '^program = ' c/plan.toml"));
    let switch = "difato server switch --dir $M0 c/plan.toml";
    fleet.assert_refuses(switch, "it lacks the program");
    fleet.assert_refuses(&format!("{switch} --guest {second}"), "the plan names the program");
    // A server that runs without a guard has no report of one.
    fleet.run("cp $M0/run/wall-0 report; truncate -s 0 $M0/run/wall-0");
    fleet.assert_refuses(&format!("{switch} --guest {failing}"), "its guard would not run");
    fleet.run("cat report >$M0/run/wall-0");
    let waiting = fleet.site.script(&format!("exec {switch} --guest {failing}")).spawn();
    until("the host is ready", || waiting.stdout().starts_with("Ready"));
    fleet.run("difato cluster seal --dir c");
    assert!(waiting.wait().done().contains("Switched"));

    fleet.run("difato server finish --dir $M0; difato server finish --dir $M0");
    assert_eq!(
        fleet.run("[ ! -e $M0/keys/.ended ]; ls $M0/ended"),
        "cluster.toml\nsealed.backup\n"
    );

    // The new program fails after the seal, and the backup of the switch names the old one.
    let crashed = fleet.try_run("difato send --dir c --client 3 --timeout 1s 'balance ann'");
    assert_eq!(crashed.code, Some(1), "{crashed}");
    fleet.stop("$M0");
    fleet.run(&format!("cp $M0/ended/sealed.backup .; {CHANGE} --backup sealed.backup"));
    assert_eq!(fleet.send("balance ann"), "v1 balance 100");
}

#[test]
fn j6_a_host_that_is_sealed_too_early_still_refuses_a_program_that_cannot_restore() {
    let fleet = Fleet::new();
    let [first, unfit] = ["1", "2 cannot-restore"].map(|name| fleet.ledger(name));
    fleet.init(&format!("--f 0 --machines $M0 --guest {first}"));
    fleet.install(1);
    fleet.send("deposit ann 100");
    // These servers have loopback addresses too, but their folder is no trial.
    let up = fleet.try_run(&format!("difato cluster up c --guest {unfit}"));
    assert!(up.stderr.contains("cluster change") && !up.stderr.contains("rm -r"), "{up}");
    fleet.run(&format!(
        "difato server prepare --dir $M0 >0.pub; difato cluster plan --dir c 0.pub --guest {unfit}"
    ));
    fleet.seal();
    let switch = format!("difato server switch --dir $M0 c/plan.toml --guest {unfit}");
    fleet.assert_refuses(&switch, "sealed already, so take a backup");
    fleet.run("back-up sealed");
    fleet.stop("$M0");
    fleet.run(&format!("{CHANGE} --backup sealed"));
    assert_eq!(fleet.send("balance ann"), "v1 balance 100");
}

#[test]
fn a_cluster_that_names_no_program_gets_one_and_then_ignores_the_flag() {
    let fleet = Fleet::new();
    let [first, second] = ["1", "2"].map(|name| fleet.ledger(name));
    fleet.init("--f 0 --machines $M0 --application log");
    fleet.assert_refuses(&format!("{CHANGE} --guest {first}"), "cluster init --guest");
    fleet.run("rm -r $M0; difato server export --dir c --id 0 | difato server install - --dir $M0");
    let run = format!("exec difato server run --dir $M0 --guest ./{first}");
    let server = fleet.site.script(&run).spawn();
    assert_eq!(fleet.send("deposit ann 100"), "v1 entry 1: deposited 100");
    assert_eq!(fleet.send("pay ann bob 100"), "v1 entry 2: paid 100, fee 0");
    fleet.run("back-up unnamed");

    // Here the unit must not start a second server.
    fleet.site.hook(r#"command=$(printf %s "$command" | sed 's/systemctl enable/true/')"#);
    let said = fleet.change(&format!("--guest {second}"));
    assert!(said.contains("names its program from now on"), "{said}");
    assert!(said.contains("Listening ends: the program"), "{said}");
    assert_eq!(fleet.send("balance bob"), "v2 balance 100");
    assert!(server.stderr().contains("--guest is ignored"));
    super::super::stop(server);
    fleet.assert_refuses(&format!("{CHANGE} --backup unnamed"), "before the cluster named");

    fleet.run(&format!("rm {first}"));
    let _server = fleet.site.script(&run).spawn();
    assert_eq!(fleet.send("balance bob"), "v2 balance 100");
}
