//! The public API of the crate `chat` at 937869b.

items! {
    chat: Arguments bench run;
    chat::bench: Plan;
}

methods! {
    chat::Arguments: bench;
    chat::bench::Plan: clients run;
}
