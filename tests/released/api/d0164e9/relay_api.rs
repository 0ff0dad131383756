//! The public API of the crate `relay` at d0164e9, beyond the earlier lists.

items! {
    relay: Inside Network Outside frame limits streams;
    relay::frame: Frame Id Party Violation;
    relay::limits: MAX_DATA MAX_UNSENT PLACES;
    relay::streams: FIRST_ID Streams;
}

enums! {
    relay::frame::Frame: Open(0 1) Data(0 1) Credit(0 1) Close(0) Ping Exit(0);
    relay::frame::Party: Caller(0) Server(0);
}

methods! {
    relay::Inside: start accept dial exit;
    relay::Outside: new;
    relay::frame::Frame: encode take;
}
