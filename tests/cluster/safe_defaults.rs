//! What a user gets who gives no flag for safety.

mod backups;
mod chat;
mod clients;
mod durability;
mod front_ends;
mod plaintext;
mod settings;
mod spaces;
