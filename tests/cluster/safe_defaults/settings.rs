//! A missing setting never weakens a server.
