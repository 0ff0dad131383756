//! The public API of the crate `coordination` at 0.7.0, beyond the earlier lists.

items! {
    coordination::limits: LONG_BATCH_DEPTH LONG_BATCH_STEPS;
}
