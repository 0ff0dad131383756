//! The built-in `log` and `kv`, and named programs, answer after one sync (Y9, J8).
