//! An answered request survives a power failure.
