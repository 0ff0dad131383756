//! The public API of the crate `client` at 0.7.0, beyond the earlier lists.

items! {
    client::application: check;
}

methods! {
    client::ClientConfig: new_session;
}
