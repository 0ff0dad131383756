//! Turns a file of `scripts/` into a command for ssh. The scripts are POSIX shell, because a
//! machine may lack `difato`, or have the previous release.
//!
//! A script travels as an argument, since stdin carries its data. That argument passes the user's
//! login shell, and no way to quote a line break works in all of sh, csh and fish. So the script is
//! escaped here, and `printf %b` restores it on the machine.

use std::fmt::Display;

/// The machine has no such file, so its text replaces this line. ShellCheck follows the line too.
const SOURCE_FUNCTIONS: &str = ". ./package-functions.sh\n";
const FUNCTIONS: &str = include_str!("scripts/package-functions.sh");
const UNESCAPE_AND_RUN: &str = r#"script=$(printf %b "$1"); shift; exec sh -c "$script" sh "$@""#;

/// The words of a command that runs the script with these arguments.
pub(super) fn command(script: &str, arguments: &[&dyn Display]) -> Vec<String> {
    let escaped = escape(&as_sent(script));
    let words = ["sh", "-ec", UNESCAPE_AND_RUN, "sh", &escaped].map(String::from);
    words.into_iter().chain(arguments.iter().map(ToString::to_string)).collect()
}

fn as_sent(script: &str) -> String {
    code_lines(&script.replace(SOURCE_FUNCTIONS, FUNCTIONS)).join("\n")
}

/// Drops comments and empty lines, because sudo logs the whole of each command.
pub(super) fn code_lines(script: &str) -> Vec<&str> {
    script.lines().filter(|line| !line.is_empty() && !line.trim_start().starts_with('#')).collect()
}

/// Even in single quotes, fish interprets a backslash before another, and csh interprets `!`.
fn escape(script: &str) -> String {
    script.replace('\\', r"\0134").replace('!', r"\0041").replace('\t', r"\t").replace('\n', r"\n")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{self, ErrorKind, Write};
    use std::process::Command;

    use super::*;
    use crate::remote::ssh::{Login, command_line};

    #[test]
    fn shellcheck_passes_each_script_as_it_is_sent() {
        let (folder, mut shellcheck) = (tempfile::tempdir().unwrap(), Command::new("shellcheck"));
        shellcheck.arg("--shell=sh");
        for entry in
            fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/remote/scripts")).unwrap()
        {
            let entry = entry.unwrap();
            let sent = folder.path().join(entry.file_name());
            fs::write(&sent, as_sent(&fs::read_to_string(entry.path()).unwrap())).unwrap();
            shellcheck.arg(sent);
        }
        let ended = match shellcheck.output() {
            // CI reports a missing ShellCheck in its step `shell`.
            Err(error) if error.kind() == ErrorKind::NotFound => return,
            ended => ended.unwrap(),
        };
        assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stdout));
    }

    #[test]
    fn each_login_shell_passes_on_a_script_with_its_arguments_input_and_exit_code() {
        let script = r#"
            # It's a comment.
            . ./package-functions.sh
            printf '%s|' '!1 \\ \n \' \
                "$@" "$(cat)"
            (fail why) || exit 7
        "#;
        let line = command_line(Login::User, &command(script, &[&"it's $HOME", &"", &3]));
        for shell in ["sh", "bash", "zsh", "csh", "tcsh", "fish"] {
            let (input, mut writer) = io::pipe().unwrap();
            writer.write_all(b"input").unwrap();
            drop(writer);
            let ended = match Command::new(shell).args(["-c", &line]).stdin(input).output() {
                Err(error) if error.kind() == ErrorKind::NotFound && shell != "sh" => continue,
                ended => ended.unwrap(),
            };
            let expected = br"!1 \\ \n \|it's $HOME||3|input|";
            assert!(ended.stdout.ends_with(expected), "{shell}: {ended:?}");
            assert!(ended.stderr.ends_with(b"why\n"), "{shell}: {ended:?}");
            assert_eq!(ended.status.code(), Some(7), "{shell}");
        }
    }
}
