//! A client gets only the keys that it needs, and a revocation locks it out.
