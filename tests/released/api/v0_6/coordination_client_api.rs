//! The public API of the crate `coordination-client` at 0.6.0, beyond the earlier lists.

items! {
    coordination_client::limits: EXAMINED_BY_FILTERS FREEZE_LEASES RECEIPTS_BYTES RECEIPT_COST_BYTES
        RECEIPT_LEVEL RECEIPT_US RECENT_HISTORY_US;
    coordination_client::raw: Filter PolicyFreeze SortBy;
}

methods! {
    coordination_client::Space: await_policy_freezes freeze_policy;
    coordination_client::admin::Conversion: abort;
    coordination_client::raw::PolicyFreeze: suffices_for;
}
