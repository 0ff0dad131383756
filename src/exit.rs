//! Turns an error into one line on stderr and an exit code.
//!
//! The code is 0 for success, 1 for a failure at run time, and 2 for bad input (a flag, a file, a
//! key, a port). The commands of the [coordination service](coordinate_tools) have further codes.
//!
//! Libraries describe their errors, and this module picks the exit code. The command marks the
//! input errors that it finds itself as [`BadInput`].

use std::process::ExitCode;

use cluster_tools::error::{BadInput, CheckFailed, Exit, OutputClosed, is_bad_client_input};
use guard::GuardError;
use guard::process::ParentError;
use guest_replica::program::ProgramError;
use host_agent::AgentError;
use shared_registers::cluster::ConfigError;

/// Prints the error with `print`, and returns the exit code.
pub(crate) fn report(error: &anyhow::Error, print: fn(&str)) -> ExitCode {
    if error.is::<OutputClosed>() {
        return ExitCode::SUCCESS;
    }
    let line = error_line(error);
    if !error.is::<CheckFailed>() && !line.is_empty() {
        print(&line);
    }
    ExitCode::from(code(error))
}

fn code(error: &anyhow::Error) -> u8 {
    let known = error.chain().find_map(|cause| {
        let guest = cause.downcast_ref().map(ProgramError::exit_code);
        guest
            .or_else(|| cause.downcast_ref().map(GuardError::exit_code))
            .or_else(|| cause.downcast_ref().map(coordinate_tools::exit_code))
            .or_else(|| cause.downcast_ref().map(Exit::code))
    });
    let bad_input = error.chain().any(|cause| {
        cause.is::<BadInput>()
            || cause.is::<ConfigError>()
            || matches!(cause.downcast_ref(), Some(ParentError::Gone(_)))
            || cause.downcast_ref().is_some_and(is_bad_client_input)
            || cause.downcast_ref().is_some_and(is_bad_agent_input)
    });
    known.unwrap_or(if bad_input { 2 } else { 1 })
}

fn is_bad_agent_input(error: &AgentError) -> bool {
    !matches!(error, AgentError::System { .. })
}

/// Joins an error and its causes. Skips a cause that the text already includes.
fn error_line(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain() {
        let cause = cause.to_string();
        if text.is_empty() {
            text = cause;
        } else if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    one_line(&text)
}

/// Joins the lines of a text into one.
fn one_line(text: &str) -> String {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster_tools::error::bad_input;

    #[test]
    fn what_a_cause_prints_over_several_lines_becomes_one() {
        assert_eq!(one_line("cannot start\n\n  no room\n"), "cannot start: no room");
    }

    #[test]
    fn a_cause_is_said_once() {
        let inner = anyhow::anyhow!("port 1 is taken");
        assert_eq!(error_line(&inner.context("cannot start")), "cannot start: port 1 is taken");
        let inner = anyhow::anyhow!("port 1 is taken");
        let outer = inner.context("cannot start: port 1 is taken; free it");
        assert_eq!(error_line(&outer), "cannot start: port 1 is taken; free it");
    }

    #[test]
    fn the_code_tells_bad_input_from_failure() {
        assert_eq!(code(&bad_input("no")), 2);
        assert_eq!(code(&bad_input("no").context("while at it")), 2);
        assert_eq!(code(&anyhow::Error::new(ConfigError("no".into())).context("x")), 2);
        assert_eq!(code(&anyhow::anyhow!("late")), 1);
    }
}
