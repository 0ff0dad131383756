//! The public API of the crate `rivals` at b4d88ef, beyond the earlier lists.

items! {
    rivals::processes: SERVER_SUBCOMMAND;
}
