//! The public API of the crate `coordination` at 0.6.0, beyond the earlier lists.

items! {
    coordination: Filter MoveDirection MoveInfo MoveOutcome MoveStep SortBy;
    coordination::level: MOVE_LEVEL RECEIPT_LEVEL;
    coordination::limits: EXAMINED_BY_FILTERS RECEIPTS_BYTES RECEIPT_COST_BYTES RECEIPT_US
        RECENT_HISTORY_US;
}

methods! {
    coordination::Get: filtered split_filter;
    coordination::Reply: decode_with_move;
    coordination::SpaceInfo: identity;
    coordination::encryption::SpaceKey: open_entry;
}
