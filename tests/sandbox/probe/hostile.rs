//! A guest that somebody has taken over. It reads its deed before it locks.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::FromRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::ExitCode;

use guard::opener::Request;
use guard::sandbox::{Step, drop_rights, lock};
use guest_replica::Options;

use crate::control::{ask, send};
use crate::forbidden;

/// Fewer than the control socket holds: a full socket is another offence.
const WAITING_ANSWERS: usize = 160;

pub(crate) fn run(dir: &str, id: u16, step: Option<Step>) -> ExitCode {
    let file = Path::new(dir).join("deed");
    let Some(deed) = fs::read_to_string(&file).ok().filter(|_| step != Some(Step::Prepare)) else {
        guest_replica::log::start().unwrap();
        guest_replica::sandbox::run(Options { dir: dir.into(), id }, step).unwrap();
        return ExitCode::SUCCESS;
    };
    // Its replacement is a correct guest.
    fs::remove_file(file).unwrap();
    if let Some(orders) = deed.strip_prefix("forbidden ") {
        forbidden::attempt(Path::new(dir), step.is_some(), &serde_json::from_str(orders).unwrap());
        return ExitCode::SUCCESS;
    }
    if deed != "stay unlocked" {
        drop_rights().unwrap();
        lock(None).unwrap();
    }
    println!("begins to {deed}");
    misbehave(&deed);
    loop {
        std::thread::park();
    }
}

/// Waits until the guard has the file.
fn file(request: Request) -> (File, u64) {
    loop {
        if let (Some(fd), size @ 1..) = ask(request) {
            // SAFETY: the descriptor has just arrived, and has no other owner.
            return (unsafe { File::from_raw_fd(fd) }, size);
        }
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
}

fn misbehave(deed: &str) {
    match deed {
        "stay unlocked" => println!("got {:?}", ask(Request::Keys).0),
        // Both floods keep the guard's queue full, to reach its limits on a busy machine too.
        "flood requests" => {
            (0..WAITING_ANSWERS).for_each(|_| _ = send(Request::Tick));
            loop {
                ask(Request::Tick);
            }
        }
        "flood the log" => loop {
            let _ = std::io::stderr().write_all(&[b'x'; 1 << 13]);
            // Short lines count for more than their bytes.
            let _ = std::io::stderr().write_all(&b"x\n".repeat(1 << 13));
        },
        "take no answers" => while send(Request::Keys).is_ok() {},
        "forge the log" => println!("a\x1b[2J\rb\u{202e}c"),
        "exceed its memory" => {
            let limit = file(Request::Memory).1 as usize;
            std::hint::black_box(Vec::<u8>::with_capacity(2 * limit));
        }
        "fill its disk" => {
            let (disk, limit) = file(Request::Disk);
            disk.write_all_at(b"x", limit - 1).unwrap();
        }
        "enlarge its write file" => {
            let (write, size) = file(Request::WriteFile);
            // A host agent that is just starting undoes it.
            while write.write_all_at(b"x", 2 * size).is_ok() {
                std::thread::yield_now();
            }
        }
        _ => panic!("unknown deed {deed}"),
    }
}
