//! The Python client of DifATo.
