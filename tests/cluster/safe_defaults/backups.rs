//! A backup holds no secret key and can be restored, and `retire` asks.
