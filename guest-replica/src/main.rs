//! The standalone program `guest-replica --dir DIR --id I`. It runs the guest of one server. With
//! `--vm` it is the init, and the only program, of a virtual machine.

use std::process::ExitCode;

use shared_registers::canary;

// A deployed program must contain no canaries.
const _: () = assert!(!canary::BUILT_IN, "the feature `canaries` is for the simulator alone");

fn main() -> ExitCode {
    guest_replica::program::launch_built_in()
}
