//! The public API of the crate `local-web` at 937869b.

items! {
    local_web: Error Port Site files;
}

enums! {
    local_web::Error: Address(0 1) NotLoopback(0) Bind(0 1) Random(0);
}

methods! {
    local_web::Port: bind origin serve;
    local_web::Site: bind origin url serve;
}
