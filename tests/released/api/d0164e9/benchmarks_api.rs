//! The public API of the crate `benchmarks` at d0164e9, beyond the earlier lists.

items! {
    benchmarks: relayed_guest;
    benchmarks::relayed_guest: RelayedGuestArgs run;
}
