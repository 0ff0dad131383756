//! The public API of the crate `guard` at 0.6.0, beyond the earlier lists.

items! {
    guard::notice: GuardNotice;
}

methods! {
    guard::notice::GuardNotice: counters from_words to_words;
}
