//! A full chat loses no message.
