//! Choosing how many messages the guests keep, and the warnings if these cannot fit.
