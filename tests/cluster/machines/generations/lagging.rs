//! Changes in which a server that stays does not bring its state along (G7).

use testing::processes::until;

use super::Fleet;
use crate::backup::assert_refused;

const GROW: &str = "--machines $M0,$M1,$M3";
const PLAN: &str = "
    for m in $M0 $M1; do difato server prepare --dir $m >$m.pub; done
    difato server prepare --dir $M3 --trusted $M3:7000 --payload $M3:7001 >$M3.pub
    difato cluster plan --dir c $M0.pub $M1.pub $M3.pub";

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_stopped_server_prevents_the_seal_and_a_guest_that_hangs_does_not_hold_up_the_change() {
    let fleet = Fleet::running();
    fleet.stop("$M1");
    let stopped = fleet.try_run(&format!("difato cluster change --dir c --yes {GROW}"));
    assert_refused(&stopped, 1, "this server does not run");
    assert_eq!(stopped.stderr.matches("this host cannot connect to").count(), 2, "{stopped}");
    assert!(stopped.stderr.contains("first delete c/plan.toml"), "{stopped}");
    fleet.run("difato put --dir app greeting unsealed; touch $M1.enabled");
    fleet.await_all();

    fleet.run(
        "for pid in $(cat /proc/$(cat $M1.pid)/task/*/children); do
             if grep -qa guest /proc/$pid/cmdline; then kill -STOP $pid; touch hangs; fi
         done; [ -e hangs ]",
    );
    fleet.change(&format!("{GROW} --timeout 1h"));
    fleet.run("[ -e $M0/registers/0/continued ]; [ ! -e $M1/registers/1/continued ]");
    assert_eq!(fleet.run("difato get --dir app greeting"), "unsealed\n");
}

#[test]
fn a_server_that_was_emptied_too_early_is_no_proof_of_a_seal() {
    let fleet = Fleet::running();
    fleet.run(PLAN);
    let empty = "difato server switch --dir $M1 --empty c/plan.toml";
    until("host 1 is linked with both others", || {
        let status = fleet.try_run("difato status --dir c --json").stdout;
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        status[1]["counters"]["host_connected_to"] == 0b101
    });
    assert_refused(&fleet.try_run(empty), 2, "no other server has taken the state");
    // A stopped host cannot tell.
    fleet.stop("$M1");
    let early = fleet.run(&format!("{empty}; touch $M1.enabled"));
    assert!(early.starts_with("Installed"), "{early}");
    fleet.run("difato put --dir app greeting unsealed");
    assert_refused(&fleet.try_run("difato cluster change --dir c"), 2, "give --yes");
    // A seal that got no answer may still be ordered, so its plan must stay.
    fleet.run("sed -i '1i seal_sent = true' c/plan.toml");
    let other = fleet.try_run("difato cluster plan --dir c $M1.pub $M0.pub $M3.pub");
    assert_refused(&other, 2, "finish that change first");
    fleet.change("");
    assert_eq!(fleet.run("difato get --dir app greeting"), "unsealed\n");
}

#[test]
fn a_host_that_is_lost_after_the_seal_is_retired_and_replaced_by_the_next_plan() {
    let fleet = Fleet::running();
    fleet.run(PLAN);
    let early = fleet.try_run("difato cluster seal --dir c --timeout 0.1");
    assert_refused(&early, 1, "nothing was sealed, because the new server 2");
    fleet.run("difato server switch --dir $M3 c/plan.toml; touch $M3.enabled");
    fleet.seal();
    fleet.run("grep -qx 'seal_sent = true' c/plan.toml");
    fleet.stop("$M1");
    let change = "difato cluster change --dir c --yes --timeout";
    let lost = fleet.try_run(&format!("rm -r $M1; {change} 2s"));
    assert_refused(&lost, 1, "If a step fails");

    // The second host may have heard of the retirement already.
    fleet.run(
        "for m in $M0 $M3; do
             difato server switch --dir $m c/plan.toml
             difato retire --dir $m --id 1 --yes 2>&1 | grep '1 is retired'
         done; difato cluster seal --dir c",
    );
    assert_refused(&fleet.try_run(&format!("{change} 5m")), 1, "first delete c/plan.toml");
    fleet.run("rm c/plan.toml");
    fleet.change(GROW);
    fleet.stop("$M0");
    assert_eq!(fleet.run("difato get --dir app greeting"), "hello\n");
}

#[test]
fn no_host_is_ready_without_room_for_the_state() {
    let fleet = Fleet::running();
    fleet.change("");
    fleet.run(PLAN);
    fleet.run(
        "sed -i 's/^state_bytes = [1-9].*/state_bytes = 1000000000000000000/' $M0.pub
         difato cluster plan --dir c $M0.pub $M1.pub $M3.pub",
    );
    let full = fleet.try_run("difato cluster change --dir c --yes");
    assert_eq!(full.stderr.matches("more free space").count(), 3, "{full}");
    assert_eq!(fleet.run("difato get --dir app greeting"), "hello\n");
}
