//! Tests the sandbox from inside. It touches only files, processes and sockets that a test made.
//!
//! | arguments | job |
//! |---|---|
//! | `check` | tries each forbidden action without the wall and inside it; needs no other file |
//! | `DIR ID [--sandbox STEP]` | a guest that does once what `DIR/deed` says, and else is correct |
//! | the same, behind the wall `vm` | attacks from inside its machine |
//! | `guard PROGRAM DIR ID` | runs one guest in the sandbox, for a test's own host agent |

mod check;
mod control;
mod forbidden;
mod guard_only;
mod hostile;
mod machine;

use std::ffi::OsString;
use std::process::ExitCode;

fn main() -> ExitCode {
    let words = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(words.iter().map(String::as_str))[..] {
        ["check"] => check::run(),
        ["victim"] => check::be_victim(),
        ["say", line] => println!("{line}"),
        ["guard", program, dir, id] => return guard_only::run(program, dir, id.parse().unwrap()),
        ["guarded", "--guard", guard, ref rest @ ..] => {
            let (tie, command) = match rest {
                ["--tie", tie, "--", command @ ..] => (tie.parse().unwrap(), command),
                _ => (guard::launch::Tie::Guest, &rest[1..]),
            };
            let command = Vec::from_iter(command.iter().map(OsString::from));
            panic!("{}", guard::become_command(guard.parse().unwrap(), tie, &command));
        }
        [_, id, ..] if guest_replica::machine::is_init() => {
            machine::attack(shared_registers::ids::ServerId(id.parse().unwrap()))
        }
        [dir, id] => return hostile::run(dir, id.parse().unwrap(), None),
        [dir, id, "--sandbox", step] => {
            return hostile::run(dir, id.parse().unwrap(), Some(step.parse().unwrap()));
        }
        _ => panic!("unknown arguments {words:?}"),
    }
    ExitCode::SUCCESS
}
