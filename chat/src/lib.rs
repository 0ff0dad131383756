//! A chat that compromised servers can neither read, forge nor reorder.
