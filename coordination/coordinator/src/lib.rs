//! Decides which replica of a database writes, and which replicas copy.
