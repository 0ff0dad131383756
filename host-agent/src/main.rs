//! `host-agent --dir DIR --id I`: the host agent of one server, and nothing else, for machines on
//! which only the trusted part is deployed.
//!
//! The binary parses its arguments by hand, which keeps the trusted code small, and calls [`run`].
//! It exits with 0 after SIGTERM or SIGINT, and with 2 after an error that the operator must fix.

use std::cell::RefCell;
use std::path::PathBuf;
use std::process::ExitCode;

use host_agent::Options;
use host_agent::lines::Lines;
use host_agent::run;
use nix::unistd::dup2_stderr;
use shared_registers::details;

// Canaries are deliberate breaks of safety rules, with which the simulator tests its own checks. A
// deployed binary must not contain them.
const _: () = assert!(!host_agent::canary::BUILT_IN, "the feature `canaries` is for the simulator");

const USAGE: &str = "usage: host-agent --dir DIR --id I   (DIR holds cluster.toml, I is a server)";

fn parse(mut args: impl Iterator<Item = std::ffi::OsString>) -> Result<Options, String> {
    let mut dir = None;
    let mut id = None;
    while let Some(flag) = args.next() {
        let flag = flag.to_string_lossy().into_owned();
        if flag != "--dir" && flag != "--id" {
            return Err(format!("unknown argument {flag}; {USAGE}"));
        }
        let value = args.next().ok_or_else(|| format!("{flag} needs a value; {USAGE}"))?;
        if flag == "--dir" {
            dir = Some(PathBuf::from(value));
        } else {
            let text = value.to_string_lossy();
            let number = text.parse().map_err(|_| format!("invalid --id {text}; {USAGE}"))?;
            id = Some(number);
        }
    }
    match (dir, id) {
        (Some(dir), Some(id)) => Ok(Options { dir, id }),
        (None, _) => Err(format!("--dir is missing; {USAGE}")),
        (_, None) => Err(format!("--id is missing; {USAGE}")),
    }
}

fn main() -> ExitCode {
    let Ok(lines) = Lines::new(std::io::stderr()) else { return ExitCode::FAILURE };
    // Send panics and other stderr output through the same descriptor.
    let _ = dup2_stderr(&lines.to);
    let lines = RefCell::new(lines);
    let mut log = |level, line: &str| lines.borrow_mut().write(&format!("{level:?}: {line}"));
    let mut debug = |line: &str| lines.borrow_mut().write_debug(&format!("Debug: {line}"));
    let outcome = parse(std::env::args_os().skip(1)).and_then(|options| {
        let debug = details::are_wanted().then_some(&mut debug as _);
        run(&options, &mut log, debug).map_err(|error| error.to_string())
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(sentence) => {
            lines.borrow_mut().write(&sentence);
            ExitCode::from(2)
        }
    }
}
