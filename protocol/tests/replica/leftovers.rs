//! Claims that one intruder leaves, and a later one repeats (U17). The simulator has the attacker.

use protocol::guest::registers::GuestRegisters;
use shared_registers::limits::CLAIMS_HELD;
use testing::bodies::{accept, claim};
use testing::hosts::{Hosts, id};

const TRUE: u8 = 1;
const FALSE: u8 = 2;

/// Three hosts whose streams have 50 records each, and then these claims: writer, digest and cut.
fn after(claims: &[(usize, u8, [u64; 3])]) -> Hosts {
    let mut hosts = Hosts::new(3);
    (0..150).for_each(|record| hosts.write(record % 3, &accept(0)));
    for (writer, digest, cut) in claims {
        hosts.settle();
        hosts.write(*writer, &claim(1, *digest, cut));
    }
    hosts.settle();
    hosts
}

/// The digest and the height of each checkpoint that a backup may use.
fn listed(hosts: &mut Hosts) -> Vec<(u8, u64)> {
    let all = hosts.guest(0).stable_checkpoints(GuestRegisters::first);
    all.iter().map(|it| (it.digest.0[0], it.height())).collect()
}

#[test]
fn u17_a_void_claim_that_is_completed_later_is_no_older_checkpoint() {
    let mut hosts = after(&[
        (0, TRUE, [1; 3]),
        (1, TRUE, [1; 3]),
        (1, FALSE, [5; 3]),
        (0, TRUE, [9; 3]),
        (1, TRUE, [9; 3]),
        (2, FALSE, [5; 3]),
    ]);
    assert_eq!(listed(&mut hosts), [(TRUE, 27), (TRUE, 3)]);
    assert_eq!(hosts.guest(0).stable_checkpoints(GuestRegisters::stable).len(), 1);
}

#[test]
fn s6_a_flood_of_claims_does_not_hide_the_newest_checkpoint_from_a_backup() {
    let mut claims = vec![(1, FALSE, [u64::MAX; 3]), (1, TRUE, [9; 3])];
    claims.extend((0..=CLAIMS_HELD as u64).map(|higher| (1, FALSE, [10 + higher; 3])));
    claims.push((0, TRUE, [9; 3]));
    assert_eq!(listed(&mut after(&claims)), [(TRUE, 27)]);
}

/// This is why the stable cut must cover a claim, and not only fail to lie before it.
#[test]
fn u17_a_claim_beside_the_stable_cut_can_be_completed_for_a_host_that_restarts() {
    let beside = [1, 1, 10];
    let mut hosts =
        after(&[(1, FALSE, beside), (0, TRUE, [9; 3]), (1, TRUE, [9; 3]), (2, FALSE, beside)]);
    let stable = |hosts: &mut Hosts| {
        hosts.sync_now(0);
        [0, 1, 2].map(|writer| hosts.guest(0).stable(id(writer)).0)
    };
    assert_eq!(stable(&mut hosts), [9; 3]);
    hosts.crash(0);
    hosts.restart(0);
    assert_eq!(stable(&mut hosts), beside);
}
