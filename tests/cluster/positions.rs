//! Tests that a listener which stores its position misses no message and repeats none, and that it
//! stops if the log is no longer the same.

use std::fs;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use testing::processes::command::CommandOutput;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, until};

use crate::DIFATO;
use crate::backup::{back_up, restore};
use crate::pipelines::{assert_fails, shell};
use crate::up::{interrupt, up};

fn position_of(folder: &Folder, order: u64) -> String {
    let line =
        shell(folder, &format!("difato listen --from {order} --count 1 --json")).run().done();
    let line: serde_json::Value = serde_json::from_str(&line).unwrap();
    line["position"].as_str().unwrap().to_owned()
}

fn after(folder: &Folder, position: &str) -> CommandOutput {
    shell(folder, &format!("difato listen --after {position} --until now --raw")).run()
}

#[test]
fn a_position_survives_a_change_and_a_restore_that_has_kept_its_message() {
    let _permit = Permit::wait();
    let folder = &Builder::new(DIFATO).application("log").init();
    let run = |script: &str| shell(folder, script).run().done();
    let running = up(folder);
    run("difato send first kept");
    let (backup, _) = back_up(folder, "backup");
    run("difato send lost");
    let [first, kept, lost] = [1, 2, 3].map(|order| position_of(folder, order));
    interrupt(running);

    restore(folder, &[&backup]);
    let running = up(folder);
    assert_eq!(after(folder, &first).done(), "kept\n");
    // First the log ends before that position, and then it has another message there.
    for _ in 0..2 {
        assert_fails(&after(folder, &lost), 2, "no longer has the position's message 3");
        run("difato send lost");
    }
    run("difato cluster change --retain-messages 16 --yes");
    assert_eq!(after(folder, &kept).done(), "lost\nlost\n");
    run("seq 100 | difato send --lines");
    assert_fails(&after(folder, &kept), 2, "message 2 has expired; the oldest available is 89");
    interrupt(running);
}

/// Each line of the file `effects` is an effect together with its position. One short write appends
/// it, so a kill leaves no half of one.
const LISTENER: &str = r#"
    position=$(tail -n 1 effects | cut -d ' ' -f 1)
    difato listen --json ${position:+--after "$position"} | while read -r line; do
        [[ $line =~ \"order\":([0-9]+).*\"position\":\"([^\"]+)\" ]]
        echo "${BASH_REMATCH[2]} ${BASH_REMATCH[1]}" >>effects
        sleep 0.002
    done
"#;

#[test]
fn a_shell_listener_that_is_killed_a_hundred_times_lets_each_message_take_effect_once() {
    let cluster = Builder::new(DIFATO).application("log").start();
    let (folder, mut random) = (&cluster.folder, ChaCha8Rng::seed_from_u64(1));
    let file = folder.beside().join("effects");
    let effects = || fs::read_to_string(&file).unwrap();
    fs::write(&file, "").unwrap();
    let mut sent = 0;
    for kill in 0..100 {
        let before = effects().lines().count();
        if sent < before + 20 {
            shell(folder, "seq 100 | difato send --lines").run().done();
            sent += 100;
        }
        let listener = shell(folder, LISTENER).spawn();
        // Each fifth kill may hit the listener while it starts or resumes.
        if kill % 5 > 0 {
            until("a message takes effect", || effects().lines().count() > before);
        }
        std::thread::sleep(Duration::from_micros(random.random_range(0..10_000)));
        listener.kill_with_children();
    }
    let last = shell(folder, LISTENER).spawn();
    until("all have taken effect", || effects().ends_with(&format!(" {sent}\n")));
    last.kill_with_children();
    let orders = effects()
        .lines()
        .map(|line| line.split(' ').nth(1).unwrap().parse().unwrap())
        .collect::<Vec<usize>>();
    assert_eq!(orders, (1..=sent).collect::<Vec<_>>());
}
