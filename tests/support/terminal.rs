//! `terminal LINE` runs a line of the shell at a new terminal, for tests. Its input is typed there,
//! and what the terminal shows is its output. It exits with the line's code, as a shell reports it.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitCode};
use std::{env, thread};

use anyhow::{Result, bail};
use nix::fcntl::OFlag;
use nix::pty::{grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::unistd::setsid;

const END_OF_INPUT: u8 = 4;

fn main() -> Result<ExitCode> {
    match &Vec::from_iter(env::args().skip(1))[..] {
        [line] => run(line),
        [line, device] => become_shell(line, device),
        _ => bail!("usage: terminal LINE"),
    }
}

fn run(line: &str) -> Result<ExitCode> {
    let master = posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC)?;
    grantpt(&master)?;
    unlockpt(&master)?;
    let device = ptsname_r(&master)?;
    let mut screen = File::from(std::os::fd::OwnedFd::from(master));
    let mut keyboard = screen.try_clone()?;
    let mut shell = Command::new(env::current_exe()?).args([line, &device]).spawn()?;
    thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut keyboard);
        keyboard.write_all(&[END_OF_INPUT])
    });
    let (mut shown, mut stdout) = ([0; 4096], io::stdout());
    // Reading fails once all processes have closed the terminal.
    while let Ok(count @ 1..) = screen.read(&mut shown) {
        stdout.write_all(&shown[..count])?;
        stdout.flush()?;
    }
    let status = shell.wait()?;
    Ok(ExitCode::from(status.code().or(status.signal().map(|it| 128 + it)).unwrap_or(1) as u8))
}

fn become_shell(line: &str, device: &str) -> Result<ExitCode> {
    // The first terminal that the leader of a new session opens controls that session.
    setsid()?;
    let terminal = File::options().read(true).write(true).open(device)?;
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).stdin(terminal.try_clone()?).stdout(terminal.try_clone()?);
    Err(shell.stderr(terminal).exec().into())
}
