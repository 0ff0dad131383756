//! Tests a check of invariants, by corrupting the state that it looks at.
//!
//! Unit tests include this file by its path, because they do not link the crate `testing`.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Requires that `state` passes `check`, and that it fails with `message` after `corrupt`.
#[track_caller]
pub(crate) fn assert_caught<T>(
    mut state: T,
    check: fn(&T),
    corrupt: impl FnOnce(&mut T),
    message: &str,
) {
    check(&state);
    corrupt(&mut state);
    let Err(panic) = catch_unwind(AssertUnwindSafe(|| check(&state))) else {
        panic!("the check has passed, and should have said `{message}`");
    };
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default();
    assert!(text.contains(message), "`{text}` came in the place of `{message}`");
}
