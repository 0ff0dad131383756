//! The public API of the crate `shared-registers` at 0.7.0, beyond the earlier lists.

structs! {
    shared_registers::cluster::ProgramDigest: (0);
}

methods! {
    shared_registers::cluster::Cluster: program;
    shared_registers::cluster::Paths: program;
    shared_registers::cluster::ProgramDigest: from_application short to_application;
}
