//! The public API of the crate `protocol` at 0.5.0, beyond the earlier lists.

items! {
    protocol::application: Polled;
}
