//! The client library of the coordination service.
