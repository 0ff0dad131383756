//! The single steps, what they refuse, and the way of a cluster of 937869b.

use testing::processes::{path, until};

use super::Fleet;
use crate::backup::assert_refused;
use crate::released::stored_cluster;

const PREPARE: &str = "
    difato server prepare --dir $M0 >0.pub
    difato server prepare --dir $M1 --trusted $M1:7000 --payload $M1:7001 >1.pub
    difato server prepare --dir $M2 --trusted $M2:7000 --payload $M2:7001 | sed 's/$/\\r/' >2.pub";

#[test]
fn one_server_becomes_three_by_hand_and_other_plans_are_refused() {
    let fleet = Fleet::new();
    fleet.init("--f 0 --machines $M0 --application log");
    fleet.install(1);
    let status = fleet.run("difato status --dir c");
    assert!(status.contains("survives no failure and no break-in"), "{status}");
    fleet.run("difato client export --dir c --id 1-2 | difato client install - --dir app");
    let listener = fleet.site.script("exec difato listen --dir app --client 2 --from 1").spawn();
    assert_eq!(fleet.run("difato send --dir app --client 1 before"), "1\n");
    fleet.run("kill -KILL $(cat $M0.pid)");
    assert_eq!(fleet.run("difato send --dir app --client 1 again"), "2\n");

    fleet.run(PREPARE);
    let refused = |script: &str, why: &str| assert_refused(&fleet.try_run(script), 2, why);
    refused("difato retire --dir $M0 --id 0", "the only server");
    refused("difato cluster plan --dir c 0.pub 1.pub", "odd number");
    refused("difato cluster plan --dir c 0.pub 1.pub 1.pub", "named twice");
    refused("difato cluster plan --dir c 0.pub 1.pub c/cluster.toml", "not the output");
    refused("difato cluster plan --dir c 1.pub", "must stay");
    fleet.run("difato cluster plan --dir c 0.pub 2.pub 1.pub; cp c/plan.toml loser.toml");
    fleet.run("difato cluster plan --dir c 0.pub 1.pub 2.pub");
    // G10: another offer has another key, and leaves the plan valid.
    assert_ne!(
        fleet.run("difato server prepare --dir $M0 | grep ^key"),
        fleet.run("grep ^key 0.pub")
    );
    let switch = |plan: &str| format!("difato server switch --dir $M0 {plan}");
    fleet.run(r#"sed -E '/^plan/s/.{8}"$/00000000"/' c/plan.toml >unsigned.toml"#);
    refused(&switch("unsigned.toml"), "not signed");
    fleet.run("sed 's/^window = 4/window = 5/' c/plan.toml >changed.toml");
    refused(&switch("changed.toml"), "not signed, or was changed");
    fleet.run(
        "difato cluster init other --machines $M1,$M2,$M3; difato cluster plan --dir other 1.pub",
    );
    refused(&switch("other/plan.toml"), "for another cluster");

    // G7, G8: two new servers prove their tickets, but the cluster stays where it is.
    fleet.run(
        "for m in $M1 $M2; do difato server switch --dir $m c/plan.toml; touch $m.enabled; done",
    );
    assert_eq!(fleet.run("difato send --dir app --client 1 planned"), "3\n");
    fleet.seal();
    let waiting = fleet.site.script("exec difato send --dir app --client 1 across").spawn();
    refused(&switch("loser.toml"), "sealed for another plan");
    refused("difato server finish --dir $M0 --leave", "the server runs");
    assert!(fleet.run(&switch("c/plan.toml")).starts_with("Switched"));
    fleet.run("difato cluster seal --dir c");
    assert_eq!(waiting.wait().done(), "4\n");

    // A second run builds nothing.
    fleet.run(&format!("ls -i $M0/registers/0/read >inode; {}", switch("c/plan.toml")));
    fleet.run("ls -i $M0/registers/0/read | cmp - inode");
    refused(&switch("loser.toml"), "the plan is old");
    refused(
        r#"difato migrate --dir app --admin-key $(grep ^admin_key other/cluster.toml | cut -d'"' -f2)"#,
        "has another admin key",
    );
    refused("difato server export --dir c --id 0", "exist only on its host");
    fleet.await_all();
    fleet.run("for m in $M0 $M1 $M2; do difato server finish --dir $m; done");
    fleet.stop("$M0");
    assert_eq!(fleet.run("difato send --dir app --client 1 after"), "5\n");
    until("the listener has heard all", || listener.stdout().lines().count() >= 5);
    let heard = listener.stdout();
    let heard = Vec::from_iter(heard.lines().filter_map(|line| line.split_whitespace().last()));
    assert_eq!(heard, ["before", "again", "planned", "across", "after"]);
}

#[test]
fn steps_in_the_wrong_order_do_not_disturb_a_switch_that_waits() {
    let fleet = Fleet::new();
    fleet.init("--f 0 --machines $M0 --application log");
    fleet.install(1);
    let refused = |script: &str, why: &str| assert_refused(&fleet.try_run(script), 2, why);
    refused("difato cluster seal --dir c", "run `difato cluster plan` first");
    fleet.run("difato server prepare --dir $M0 >0.pub; difato cluster plan --dir c 0.pub");
    let switch = fleet.site.script("exec difato server switch --dir $M0 c/plan.toml").spawn();
    until("the host is ready", || switch.stdout().starts_with("Ready"));
    refused("difato server switch --dir $M0 --empty c/plan.toml", "leave out --empty");
    refused("difato server finish --dir $M0", "a switch waits here");
    fleet.run("difato cluster plan --dir c 0.pub; difato cluster seal --dir c");
    assert!(switch.wait().done().contains("Switched"));
}

#[test]
fn g7_servers_that_all_lack_the_state_do_not_start_empty() {
    let fleet = Fleet::new();
    fleet.init("--f 0 --machines $M0 --application log");
    fleet.install(1);
    fleet.change("");
    fleet.stop("$M0");
    fleet.run("rm -r $M0/{registers,snapshots}/*; touch $M0.enabled");
    until("the guest refuses", || fleet.units[&0].stderr().contains("continues an earlier state"));
    let kept = fleet.try_run("difato server finish --dir $M0");
    assert_refused(&kept, 1, "does not serve yet");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run stored-data"]
fn a_cluster_of_937869b_gets_new_keys_by_the_documented_steps() {
    let (fleet, stored) = (Fleet::new(), stored_cluster("data-937869b.tar.zst"));
    fleet.run(&format!("difato migrate --dir {} --into c", path(&stored.dir)));
    for id in 0..3 {
        let addresses = format!("--trusted $M{id}:7000 --payload $M{id}:7001");
        fleet.run(&format!("difato server move --dir c --id {id} {addresses}"));
    }
    fleet.install(3);
    let change = "difato cluster change --dir c --yes";
    assert_refused(&fleet.try_run(change), 2, "run `difato cluster finish-upgrade --dir c`");
    fleet.run("difato cluster finish-upgrade --dir c --yes");
    fleet.run("difato client export --dir c --id 2,4,8 | difato client install - --dir app");
    let read = "
        difato get --dir app --client 2 --all --json
        difato get --dir app --client 8 --space etcd --prefix bytes:/registry/ | cksum
        difato get --dir app --client 4 --space billing db-password";
    let before = fleet.run(read);
    assert!(before.contains("greeting") && before.ends_with("correct horse\n"), "{before}");
    fleet.change("--machines $M0,$M1,$M3");
    assert_eq!(fleet.run(read), before);
    assert_refused(&fleet.try_run("difato get --dir c --client 6 greeting"), 2, "revoked");
}

#[test]
fn an_offer_from_before_0_7_0_is_refused_and_ours_has_all_that_0_7_0_looks_for() {
    let fleet = Fleet::new();
    fleet.init("--f 0 --machines $M0 --plain");
    fleet.run("difato server prepare --dir $M0 --trusted $M0:7000 --payload $M0:7001 >0.pub");
    let offer = fleet.site.read("0.pub");
    assert!(offer.contains("\n# Has the file one-sync: true\n"), "{offer}");
    assert!(offer.ends_with(&format!(" {}\n", coordination::level::LEVEL)), "{offer}");
    // Release 0.6 wrote only the comment on the memory, and release 0.3 wrote none.
    for lacking in ["^# [RH]", "^#", "^# Memory"] {
        let plan = format!("grep -v '{lacking}' 0.pub >old; difato cluster plan --dir c old");
        assert_refused(&fleet.try_run(&plan), 2, "old comes from a release before 0.7.0");
    }
    fleet.run("test ! -e c/plan.toml; difato cluster plan --dir c 0.pub");
}

#[test]
fn x12_a_new_machine_gets_the_wall_of_half_the_hosts_even_if_their_files_are_damaged() {
    let fleet = Fleet::running();
    let plan = |change: &str| {
        fleet.run(&format!(
            "{change}
             difato server prepare --dir $M0 >0; difato server prepare --dir $M1 >1
             difato server prepare --dir $M3 --trusted $M3:7000 --payload $M3:7001 >2
             difato cluster plan --dir c 0 1 2"
        ))
    };
    assert!(plan("").contains("get `wall = \"sandbox\"`"));
    for text in ["'wall = \"vm\"'", "", "wall = ="] {
        let said = plan(&format!("echo {text} >$M1/server.toml; touch $M1/run/initramfs-1"));
        assert!(said.contains("New machines get `wall = \"vm\"`"), "{said}");
    }
    fleet.run("difato backup --dir $M1 monday; difato restore monday --dir new");
    assert!(fleet.site.read("new/server.toml").contains("\nwall = \"vm\"\n"));
}
