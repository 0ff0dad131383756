//! Tests that the log writer drops lines instead of blocking or failing.

use std::fs::{File, OpenOptions};
use std::io::{PipeReader, Read, pipe};
use std::process::{Command, Stdio};

use host_agent::lines::Lines;

/// What comes next of a pipe.
fn next(reader: &mut PipeReader) -> String {
    let mut bytes = vec![0; 4096];
    let count = reader.read(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes[..count]).into_owned()
}

#[test]
fn lines_that_find_no_room_are_lost_and_counted() {
    let (mut reader, writer) = pipe().unwrap();
    let mut lines = Lines::new(&writer).unwrap();
    lines.write("first");
    assert_eq!(next(&mut reader), "first\n");
    // Far more than a pipe holds.
    let long = "x".repeat(10_000);
    (0..100).for_each(|_| lines.write(&long));
    let mut came = 0;
    let mut all = String::new();
    while !all.contains("last") {
        all = next(&mut reader);
        let whole = all.len() == 4096 && all.ends_with("x\n");
        came += usize::from(whole);
        assert!(whole || all.contains("last"), "{all}");
        if came == 1 {
            lines.write("last");
        }
    }
    assert_eq!(all, format!("\n({} log lines were dropped here)\nlast\n", 100 - came));
}

#[test]
fn a_reader_that_is_gone_and_a_full_disk_only_lose_lines() {
    let (reader, writer) = pipe().unwrap();
    let mut lines = Lines::new(&writer).unwrap();
    drop(reader);
    lines.write("lost");
    let mut lines = Lines::new(OpenOptions::new().write(true).open("/dev/full").unwrap()).unwrap();
    lines.write("lost");
    lines.write("lost");
}

#[test]
fn a_file_is_written_on_where_others_write_it() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("log");
    let file = File::create(&path).unwrap();
    let mut lines = Lines::new(&file).unwrap();
    lines.write("one");
    std::io::Write::write_all(&mut &file, b"two\n").unwrap();
    lines.write("three");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "one\ntwo\nthree\n");
}

#[test]
fn others_who_write_to_the_same_pipe_go_on_waiting_for_room() {
    let (reader, writer) = pipe().unwrap();
    let _lines = Lines::new(&writer).unwrap();
    let flags = nix::fcntl::fcntl(&writer, nix::fcntl::FcntlArg::F_GETFL).unwrap();
    assert_eq!(flags & nix::fcntl::OFlag::O_NONBLOCK.bits(), 0);
    drop(reader);
}

#[test]
fn the_program_ends_as_it_should_when_nobody_reads_why() {
    let (reader, writer) = pipe().unwrap();
    drop(reader);
    let mut program = Command::new(env!("CARGO_BIN_EXE_host-agent"));
    let ended = program.stdin(Stdio::null()).stderr(writer).status().unwrap();
    assert_eq!(ended.code(), Some(2));
}

#[test]
fn debug_lines_beyond_their_rate_are_counted_and_hide_no_other_line() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut lines = Lines::new(file.as_file()).unwrap();
    let (line, count) = ("x".repeat(999), 100_000);
    (0..count).for_each(|_| lines.write_debug(&line));
    lines.write("an error");
    let text = std::fs::read_to_string(file.path()).unwrap();
    let dropped = |line: &str| line.strip_prefix('(')?.split(' ').next()?.parse::<usize>().ok();
    let dropped: usize = text.lines().filter_map(dropped).sum();
    assert_eq!(text.lines().filter(|it| *it == line).count() + dropped, count);
    assert!(dropped > count / 2 && text.ends_with("an error\n"), "{dropped}");
}
