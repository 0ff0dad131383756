//! What `status` says of the application: its program, its panics, snapshots that differ (J9),
//! and the messages that are kept.
