//! Tests the mechanism with which `canaries.rs` breaks one rule at a time.

use simulator::canary::{Canary, broken, with};

#[test]
fn one_rule_is_broken_and_mended_again_even_by_a_panic() {
    let is_broken = || Canary::ALL.iter().filter(|c| broken(**c)).count();
    assert_eq!(is_broken(), 0);
    let panicked = std::panic::catch_unwind(|| {
        with(Canary::C1Quorum, || {
            assert!(broken(Canary::C1Quorum) && is_broken() == 1);
            panic!("as code with a broken rule may");
        })
    });
    assert!(panicked.is_err() && is_broken() == 0);
}
