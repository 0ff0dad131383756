//! The public API of the crate `guard` at 0.5.0, beyond the earlier lists.

items! {
    guard::limits: SKIPPED_TURNS;
    guard::notice: FORCED_TURN;
}
