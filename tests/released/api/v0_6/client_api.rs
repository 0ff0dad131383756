//! The public API of the crate `client` at 0.6.0, beyond the earlier lists.

enums! {
    client::admin::StatusError: NoKey Unreachable(0) WrongKey Ended TimedOut;
}

methods! {
    client::admin::StatusError: is_mismatch;
}
