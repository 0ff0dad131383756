//! Lets `cargo run` and `cargo test --workspace` share one build. This crate has no code.
//!
//! Tests switch on further features of some dependencies, so cargo would compile those twice, and
//! everything above them. This crate asks for the same features, and is a default member of the
//! workspace. No program depends on it: `cargo install` and releases do not get these features.
