//! A new space is encrypted and private, and no write widens access or reuses a number.
