//! What a program needs to be the init of a virtual machine.

pub use crate::machine::boot::{FOLDER, VmError, boot_without_network, power_off};
pub use crate::networked_vm::{GuestConfig, boot};
