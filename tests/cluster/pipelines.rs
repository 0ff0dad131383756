//! Tests `difato send` and `difato listen` as parts of a shell's pipeline: what goes in comes out
//! once and unchanged, and the exit code says whether it did.

use std::fs;
use std::io::Write;

use nix::sys::signal::Signal;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use testing::processes::clients::{Caller, heard};
use testing::processes::command::{CommandLine, CommandOutput};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, Role, path, until};

use crate::DIFATO;
use crate::backup::{back_up, restore};
use crate::up::{interrupt, up};

/// A script beside the cluster's folder, which is the default of its commands.
pub(crate) fn shell(folder: &Folder, script: &str) -> CommandLine {
    let script = format!("PATH=${{0%/*}}:$PATH; cd \"$1\"; set -eo pipefail\n{script}");
    let line = CommandLine::new("bash", ["-c", &script, DIFATO, path(folder.beside())]);
    line.env("DIFATO_DIR", &folder.dir)
}

/// Notices may come before the error, because a loaded machine makes servers look slow.
#[track_caller]
pub(crate) fn assert_fails(said: &CommandOutput, code: i32, why: &str) {
    assert!(said.code == Some(code) && said.stderr.contains(why), "{said}");
}

fn payloads(folder: &Folder, last: u64) -> Vec<Vec<u8>> {
    heard(folder, 2, last).into_iter().map(|message| message.payload).collect()
}

/// The flags of the next run, as a person would change them after this failure.
fn follow_advice(flags: &str, said: &CommandOutput) -> String {
    assert!(!said.stderr.contains("stays unknown"), "{said}");
    let advice = said.stderr.lines().find_map(|line| line.split_once("command and input with "));
    let Some((_, advice)) = advice else { return flags.to_owned() };
    match advice.strip_suffix(", and without --resume") {
        Some(advice) => {
            let words: Vec<&str> = flags.split_whitespace().collect();
            let resume = words.iter().position(|word| *word == "--resume").unwrap();
            format!("{} {advice}", words[..resume].join(" "))
        }
        None => format!("{flags} {advice}"),
    }
}

#[test]
fn whoever_follows_the_advice_through_random_time_outs_sends_each_line_once_and_in_order() {
    const LINES: u64 = 400;
    let cluster = Builder::new(DIFATO).start();
    let (mut wanted, mut failures) = (Vec::new(), 0);
    for (seed, first_flags) in ["--client 0", "--client 0 --share", ""].repeat(3).iter().enumerate()
    {
        let mut random = ChaCha8Rng::seed_from_u64(seed as u64);
        let lines: Vec<String> = (1..=LINES).map(|line| format!("{seed}-{line}")).collect();
        let mut flags = first_flags.to_string();
        for run in 0.. {
            // The time-outs grow, so that the test ends on a slow machine too.
            let micros = 1000 + random.next_u64() % (2000 << (run / 3));
            let send = format!("exec difato send --lines --timeout {micros}us {flags}");
            let said = shell(&cluster.folder, &send).stdin(lines.join("\n").as_bytes()).run();
            if said.code == Some(0) {
                break;
            }
            assert_eq!(said.code, Some(1), "{said}");
            failures += usize::from(said.stderr.contains("to send the rest"));
            flags = follow_advice(&flags, &said);
        }
        wanted.extend(lines);
    }
    assert!(failures > 0, "no run has printed advice");
    let total = wanted.len() as u64;
    let ordered = payloads(&cluster.folder, total).into_iter().map(String::from_utf8);
    assert_eq!(ordered.collect::<Result<Vec<_>, _>>().unwrap(), wanted);
    assert_eq!(shell(&cluster.folder, "difato send end").run().done(), format!("{}\n", total + 1));
}

#[test]
fn lines_that_time_out_in_a_lane_while_the_servers_pause_are_not_skipped() {
    let cluster = Builder::new(DIFATO).start();
    let (folder, lines) = (&cluster.folder, (1..=40).map(|line| format!("{line}\n")));
    let (send, flags) = ("exec difato send --lines", "--client 0 --share");
    let (sending, mut input) = shell(folder, &format!("{send} {flags} --timeout 5s")).spawn_fed();
    input.write_all(b"1\n").unwrap();
    until("the lane is open", || sending.stdout() == "1\n");
    cluster.ids().for_each(|id| cluster.pause(Role::Guest, id));
    // These lines exceed the lane's window, so they wait unsent until it is wider.
    input.write_all(lines.clone().skip(1).collect::<String>().as_bytes()).unwrap();
    let said = sending.wait();
    assert_eq!(said.code, Some(1), "{said}");
    cluster.ids().for_each(|id| cluster.resume(Role::Guest, id));
    let again = shell(folder, &format!("{send} {}", follow_advice(flags, &said)));
    let all: String = lines.collect();
    again.stdin(all.as_bytes()).run().done();
    assert_eq!(shell(folder, "difato send end").run().done(), "41\n");
    assert_eq!(shell(folder, "difato listen --raw --count 40").run().done(), all);
}

#[test]
fn the_advice_after_a_signal_continues_a_lane_also_a_second_time() {
    let cluster = Builder::new(DIFATO).start();
    let (folder, all) =
        (&cluster.folder, (1..=20_000).map(|line| format!("{line}\n")).collect::<String>());
    let mut flags = String::new();
    for lines in [5_000, 10_000] {
        // The input stays open, so that the signal always finds the command running.
        let (sending, mut input) =
            shell(folder, &format!("exec difato send --lines {flags}")).spawn_fed();
        input
            .write_all(all.split_inclusive('\n').take(lines).collect::<String>().as_bytes())
            .unwrap();
        until("some are answered", || sending.stdout().len() > 1000);
        let said = sending.stop(Signal::SIGINT);
        assert_eq!(said.code, Some(1), "{said}");
        flags = follow_advice(&flags, &said);
    }
    shell(folder, &format!("difato send --lines {flags}")).stdin(all.as_bytes()).run().done();
    assert!(shell(folder, "difato listen --raw --until now").run().done() == all);
}

#[test]
fn any_payload_goes_in_and_comes_out() {
    let cluster = Builder::new(DIFATO).application("log").start();
    let (folder, mut file) = (&cluster.folder, vec![0; 205_000]);
    ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut file);
    fs::write(folder.beside().join("file"), &file).unwrap();
    let script = r"
        printf 'a\r\n' | difato send --lines
        difato send - </dev/null
        printf 'b\r\n\0c\0' | difato send --delimiter nul
        printf '\x0a\x03abc\x10\x00' | difato send --file -
        difato send --file file
        difato listen --count 2 --raw | cmp - <(printf 'a\n-\n')
        difato listen --from 3 --count 2 --delimiter '\0' | cmp - <(printf 'b\r\n\0c\0')
        difato listen --from 6 --count 1 --delimiter none | cmp - file";
    assert_eq!(shell(folder, script).run().done(), "1\n2\n3\n4\n5\n6\n");
    assert_eq!(
        payloads(folder, 6),
        [&b"a"[..], b"-", b"b\r\n", b"c", b"\x0a\x03abc\x10\x00", &file]
    );

    let said = shell(folder, "difato listen --raw --count 4").run();
    assert_eq!((said.code, said.stdout.as_str()), (Some(1), "a\n-\n"), "{said}");
    assert!(said.stderr.contains("message 3 contains the delimiter"), "{said}");
    let said = shell(folder, "difato send --file missing").run();
    assert_fails(&said, 2, "cannot read missing");
}

#[test]
fn random_binary_payloads_survive_a_copy_into_a_second_cluster() {
    let [first, second] = [(); 2].map(|()| Builder::new(DIFATO).application("log").start());
    let mut random = ChaCha8Rng::seed_from_u64(2);
    let mut payload = |bits: u32| {
        let mut bytes = vec![0; random.next_u32() as usize % (1 << (bits % 18))];
        random.fill_bytes(&mut bytes);
        bytes
    };
    let mut sent: Vec<Vec<u8>> = (0..100).map(&mut payload).collect();
    sent.push(vec![0xff; first.folder.description().limits.max_payload_bytes]);
    Caller::new(&first.folder, 0).invoke_many(sent.iter().cloned());
    let copy = "difato listen --json --count 101 | difato send --from-json --dir \"$SECOND\"";
    shell(&first.folder, copy).env("SECOND", &second.folder.dir).run().done();
    assert!(payloads(&second.folder, 101) == sent);
}

#[test]
fn only_a_command_that_has_reached_its_end_exits_with_0() {
    let cluster = Builder::new(DIFATO).start();
    let folder = &cluster.folder;
    let said = shell(folder, "difato send --json x y >/dev/full").run();
    assert_fails(&said, 3, "all messages were ordered");
    for (flags, code) in [("--count 10", 1), ("", 0)] {
        let listener = shell(folder, &format!("exec difato listen --raw {flags}")).spawn();
        until("it has both messages", || listener.stdout() == "x\ny\n");
        let said = listener.stop(Signal::SIGTERM);
        assert_eq!(said.code, Some(code), "{said}");
    }
}

#[test]
fn a_terminal_gets_the_reply_of_log_only_on_request() {
    let cluster = Builder::new(DIFATO).application("log").start();
    let at_terminal = |command: &str| {
        let script = format!("SHELL=/bin/sh script --quiet --return -c '{command}' /dev/null");
        shell(&cluster.folder, &script).run().done()
    };
    assert_eq!(at_terminal("difato send hello"), "1\r\n");
    assert!(at_terminal("difato send --replies hello").starts_with(r"2 \x02\x00"));
}

#[test]
fn a_send_that_has_chosen_its_client_ends_no_session() {
    let cluster = Builder::new(DIFATO).start();
    // This sender holds no lock on its key file, like one on another machine.
    let other = Caller::new(&cluster.folder, 1);
    let session = other.invoke("before").id.session;
    let script = "difato send chosen; difato listen --from 2 --count 1";
    assert_eq!(shell(&cluster.folder, script).run().done(), "2\n2 1 chosen\n");
    assert_eq!(other.invoke("after").id.session, session);
    let said = shell(&cluster.folder, "difato send --resume 5.1-1 x").run();
    assert_fails(&said, 2, "needs the --client");
}

#[test]
fn a_listener_reports_a_restore_as_the_new_cause_of_its_outage() {
    let _permit = Permit::wait();
    let folder = &Builder::new(DIFATO).init();
    let running = up(folder);
    shell(folder, "difato send kept").run().done();
    let (backup, _) = back_up(folder, "backup");
    let listener = shell(folder, "exec difato listen").spawn();
    until("it listens", || listener.stdout().contains("kept"));
    interrupt(running);
    until("it reports the outage", || listener.stderr().contains("Connection refused"));
    restore(folder, &[&backup]);
    let running = up(folder);
    until("it reports the new cause", || listener.stderr().contains("cluster.toml"));
    interrupt(running);
}
