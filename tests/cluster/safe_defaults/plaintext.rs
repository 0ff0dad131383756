//! The old plaintext of a space leaves the backups and the servers' files.
