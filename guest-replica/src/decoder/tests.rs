//! Shell scripts stand in for decoders that a guest has taken over.

use testing::processes::command::runs;

use super::*;

/// Asks a script, and expects a failure that ends it.
#[track_caller]
fn assert_fails(script: &str, budget: Budget, talk: fn(&mut Channel) -> io::Result<()>, why: &str) {
    let mut command = Command::new("sh");
    command.args(["-c", script]);
    let mut decoder = Decoder::spawn("a disk", command, None).unwrap();
    let pid = decoder.process.as_ref().unwrap().pid();
    let sentence = format!("the process that decodes a disk {why}");
    assert_eq!(decoder.ask(budget, talk).unwrap_err().to_string(), sentence);
    assert!(!runs(pid as i32));
    assert_eq!(decoder.ask(budget, |_| Ok(())).unwrap_err().to_string(), sentence);
}

fn read_for_ever(channel: &mut Channel) -> io::Result<()> {
    loop {
        channel.bytes(u64::MAX)?;
    }
}

#[test]
fn w9_a_crash_is_one_sentence() {
    let why = "has crashed, or has run out of memory";
    assert_fails("kill -KILL $$", Budget::new(0, 8), read_for_ever, why);
}

#[test]
fn w9_a_decoder_that_is_silent_or_trickles_or_does_not_listen_is_ended() {
    let short = Budget { time: Duration::from_millis(100), answer_bytes: u64::MAX };
    let why = "has not answered in time";
    assert_fails("exec sleep 600", short, read_for_ever, why);
    assert_fails("while head -c 1 /dev/zero >&0; do :; done", short, read_for_ever, why);
    assert_fails("exec sleep 600", short, |channel| channel.send_bytes(&vec![0; 64 << 20]), why);
}

#[test]
fn w9_no_answer_exceeds_its_budget() {
    // The first gives a huge length, and the second empty strings without end.
    for script in ["exec yes >&0", "exec cat /dev/zero >&0"] {
        assert_fails(script, Budget::new(0, 4096), read_for_ever, "has given an impossible answer");
    }
}
