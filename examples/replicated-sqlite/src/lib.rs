//! A replicated SQLite database that uses the coordinator.
