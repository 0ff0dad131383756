//! Tests `difato chat` as scripts use it. `tests/browser/test_chat.py` has terminal and page.

mod forgery;
mod trimming;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{ChildStdin, Command};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;
use testing::processes::command::{CommandLine, CommandOutput, Running};
use testing::processes::{Builder, Cluster, Role, path, until};

use crate::file_search::holds;
use crate::up::{interrupt, up};
use crate::{DIFATO, faulty_guest};

fn builder() -> Builder {
    Builder::new(DIFATO).application("coordination").clients(21)
}

pub(crate) fn chat(cluster: &Cluster, args: &str) -> CommandLine {
    let command = CommandLine::new(DIFATO, ["chat", "--json", "--dir", path(&cluster.folder.dir)]);
    command.args(args.split_whitespace())
}

pub(crate) fn script(cluster: &Cluster, client: usize, input: &str) -> CommandOutput {
    chat(cluster, &format!("--client {client}")).stdin(input.as_bytes()).run()
}

/// The messages of this type in an output, each as `name: text`.
fn said(output: &str, kind: &str) -> Vec<String> {
    let objects = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let messages = objects.filter(|object| object["type"] == kind);
    messages.map(|it| format!("{}: {}", text(&it["name"]), text(&it["text"]))).collect()
}

pub(crate) fn export(cluster: &Cluster, args: &str) -> Vec<String> {
    said(&chat(cluster, &format!("export {args}")).run().done(), "message")
}

#[track_caller]
fn assert_refused(output: CommandOutput, words: &str) {
    let has_words = output.stderr.contains(words) || output.stdout.contains(words);
    assert!(output.code == Some(2) && has_words, "{output}");
}

/// A running client.
struct Person(Running, ChildStdin);

impl Person {
    fn start(cluster: &Cluster, client: usize, topic: &str) -> Person {
        let (running, input) =
            chat(cluster, &format!("--client {client} --topic {topic}")).spawn_fed();
        Person(running, input)
    }

    fn join(cluster: &Cluster, client: usize, topic: &str) -> Person {
        let person = Person::start(cluster, client, topic);
        person.sees("joined");
        person
    }

    fn types(&self, line: &str) {
        writeln!(&self.1, "{line}").unwrap();
    }

    fn sees(&self, words: &str) {
        until(&format!("a client prints {words}"), || self.0.stdout().contains(words));
    }

    fn log(&self, length: usize) -> Vec<String> {
        let log = || said(&self.0.stdout(), "message");
        until(&format!("a client has {length} messages"), || log().len() >= length);
        log()
    }
}

/// Guest 0 lies.
fn guest(dir: &Path, id: u16) -> Command {
    let mut command = Command::new(if id == 0 { faulty_guest() } else { DIFATO.into() });
    command.args(["guest-replica", "--dir", path(dir), "--id", &id.to_string()]);
    command.args(["--supervised-by", &std::process::id().to_string()]).env("DIFATO_FAULT", "liar");
    command
}

/// Copies the private, writable memory of a child process into a file.
fn dump_memory(pid: i32, to: &Path) {
    let memory = File::open(format!("/proc/{pid}/mem")).unwrap();
    let mut dump = File::create(to).unwrap();
    for line in fs::read_to_string(format!("/proc/{pid}/maps")).unwrap().lines() {
        let Some((range, _)) = line.split_once(" rw-p ") else { continue };
        let ends = Vec::from_iter(range.split('-').map(|it| u64::from_str_radix(it, 16).unwrap()));
        let mut bytes = vec![0; (ends[1] - ends[0]) as usize];
        let length = memory.read_at(&mut bytes, ends[0]).unwrap_or(0);
        dump.write_all(&bytes[..length]).unwrap();
    }
}

#[test]
fn twenty_people_see_one_log_while_servers_die_and_a_guest_lies() {
    const EACH: usize = 12;
    let mut cluster = builder().f(2).guest(guest).start();
    let names = String::from_iter((1..=20).map(|id| format!(" p{id}={id}")));
    chat(&cluster, &format!("init {names}")).run().done();
    let topic = |id: usize| format!("open-topic-{}", id % 5);
    let people = Vec::from_iter((1..=20).map(|id| Person::start(&cluster, id, &topic(id))));
    people.iter().for_each(|person| person.sees("joined"));
    for half in [0..EACH / 2, EACH / 2..EACH] {
        let victim = cluster.sequencer().max(1 + u16::from(half.start > 0));
        for n in half.clone() {
            people.iter().for_each(|person| person.types(&format!("confidential {n}")));
            if n == half.start + 2 {
                cluster.kill(Role::Guest, victim);
                cluster.kill(Role::Host, victim);
            }
        }
        people.iter().for_each(|person| drop(person.log(4 * half.end)));
        cluster.start(Role::Host, victim);
        cluster.start(Role::Guest, victim);
        cluster.await_delivered(victim, 1);
    }
    let logs = Vec::from_iter((0..5).map(|id| export(&cluster, &topic(id))));
    for (id, person) in (1..=20usize).zip(&people) {
        let mut log = person.log(4 * EACH);
        assert_eq!(log, logs[id % 5]);
        log.retain(|line| line.starts_with(&format!("p{id}:")));
        assert_eq!(log, Vec::from_iter((0..EACH).map(|n| format!("p{id}: confidential {n}"))));
    }
    let spaces = ["space", "list", "--client", "0", "--dir", path(&cluster.folder.dir)];
    until("a client catches guest 0 lying", || {
        CommandLine::new(DIFATO, spaces).run().stderr.contains("ignored from server 0")
    });
    // The topics are not secret, which shows that the search works.
    let (dump, files) = (cluster.folder.beside().join("memory"), &cluster.folder.dir);
    for id in cluster.ids() {
        until("a guest's memory has the topics", || {
            dump_memory(cluster.pid(Role::Guest, id), &dump);
            holds(&dump, "open-topic-")
        });
        assert!(!holds(&dump, "confidential"));
    }
    assert!(holds(&files.join("registers"), "open-topic-") && !holds(files, "confidential"));
}

#[test]
fn what_is_typed_without_a_quorum_survives_a_restart_and_goes_out_once() {
    let mut cluster = builder().start();
    chat(&cluster, "init rui=1 ana=2").run().done();
    let (mut rui, ana) =
        (Person::join(&cluster, 1, "general"), Person::join(&cluster, 2, "general"));
    assert_refused(script(&cluster, 1, "twice\n"), "client 1 is in use: another chat");
    (1..3).for_each(|id| cluster.pause(Role::Guest, id));
    rui.types("first\na mistake\nsecond\n/unsend 2");
    rui.sees("taken_back");
    rui.0.kill();
    let outbox = cluster.folder.dir.join("chat/client-1/outbox");
    File::options().append(true).open(&outbox).unwrap().write_all(b"{\"add\":[4,").unwrap();
    let mut rui = Person::start(&cluster, 1, "general");
    rui.types("third");
    rui.sees("third");
    let before = fs::read(&outbox).unwrap();
    assert!(!holds(&outbox, "third"));
    (1..3).for_each(|id| cluster.resume(Role::Guest, id));
    ana.sees("third");

    // As after a crash between the cluster's answer and its note on disk.
    rui.0.kill();
    fs::write(&outbox, before).unwrap();
    script(&cluster, 1, "last\n").done();
    assert_eq!(ana.log(4), ["rui: first", "rui: second", "rui: third", "rui: last"]);
    says_nothing_in_the_first_second(&mut cluster);
}

/// A slow machine cannot fail this: a remark may come at any time, only not early.
fn says_nothing_in_the_first_second(cluster: &mut Cluster) {
    let victims = [1, 2].map(|steps| cluster.after_sequencer(steps));
    let began = Instant::now();
    let rui = Person::join(cluster, 1, "general");
    for (victim, words) in victims.into_iter().zip(["still here", "does not answer"]) {
        cluster.kill(Role::Guest, victim);
        rui.types("still here");
        until(&format!("a client prints {words}"), || {
            let output = rui.0.stdout();
            let is_calm = !["notice", "waiting", "error"].iter().any(|it| output.contains(it));
            assert!(is_calm || began.elapsed() >= Duration::from_secs(1), "{output}");
            output.contains(words)
        });
        rui.log(1);
    }
}

#[test]
fn a_script_that_ends_early_fails_and_says_what_is_left() {
    let cluster = builder().start();
    chat(&cluster, "init rui=1 ana=2").run().done();
    let idle = Person::join(&cluster, 1, "general");
    idle.0.stop(Signal::SIGTERM).done();

    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    let input = cluster.folder.beside().join("input");
    fs::write(&input, "important\n").unwrap();
    let mut command = Command::new(DIFATO);
    command.args(["chat", "--json", "--dir", path(&cluster.folder.dir), "--client", "2"]);
    let ended = command.stdin(File::open(input).unwrap()).stdout(closed).output().unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.code() == Some(1) && said.contains("the output was closed; "), "{said}");

    let rui = Person::join(&cluster, 1, "general");
    (1..3).for_each(|id| cluster.pause(Role::Guest, id));
    rui.types("urgent");
    rui.sees("urgent");
    let ended = rui.0.stop(Signal::SIGTERM);
    assert!(ended.code == Some(1) && ended.stderr.contains("next start: 1"), "{ended}");
}

#[test]
fn a_topic_moves_while_people_type() {
    // Both run under the first one's permit. To wait for another while holding it could deadlock.
    let (first, second) = (builder().start(), builder().init());
    let servers = up(&second);
    chat(&first, "init rui=1 ana=2").run().done();
    let people = [1, 2].map(|id| Person::join(&first, id, "general"));
    chat(&first, "cluster add --name second").args([path(&second.dir)]).run().done();
    chat(&first, "invite tom=3").run().done();
    let topics = || chat(&first, "topics").run().done();
    until("both are online", || topics().contains(r#"["ana","rui"]"#));
    chat(&first, "--client 3 --topic new").stdin(b"hello\n").run().done();
    assert!(topics().lines().any(|line| line.contains("new") && line.contains("second")));

    let mut typed = 0;
    for target in ["second", path(&first.folder.dir), "second"] {
        let mut moving = chat(&first, "move general").args([target]).spawn();
        until("the topic has moved", || {
            people.iter().for_each(|person| person.types(&typed.to_string()));
            typed += 1;
            moving.has_ended()
        });
        moving.wait().done();
        people[0].log(2 * typed);
    }

    // A move that fails halfway leaves the topic closed until it is repeated.
    forgery::resize(&first, "chat-moved", 1);
    let back = || chat(&first, "move general").args([path(&first.folder.dir)]).run();
    assert_refused(back(), "stays closed");
    people.iter().for_each(|person| person.types(&typed.to_string()));
    people[0].sees("being moved");
    forgery::resize(&first, "chat-moved", 1 << 30);
    back().done();

    let log = people[0].log(2 * typed + 2);
    assert_eq!(log, people[1].log(log.len()));
    assert_eq!(log, export(&first, "general --client 3"));
    for name in ["rui", "ana"] {
        let own = Vec::from_iter(log.iter().filter(|line| line.starts_with(name)).cloned());
        assert_eq!(own, Vec::from_iter((0..=typed).map(|n| format!("{name}: {n}"))));
    }
    assert_eq!(said(&script(&first, 3, "/logs 3\n").done(), "log"), log[log.len() - 3..]);
    interrupt(servers);
}

#[test]
fn the_benchmark_gives_delays_and_a_rate() {
    let args = "chat bench --people 1,3 --time-ms 100".split(' ');
    let figures = CommandLine::new(DIFATO, args).measure().done();
    assert!(figures.contains("3 in a topic") && figures.contains("messages/s"), "{figures}");
}

#[test]
fn a_chat_goes_on_in_encrypted_spaces() {
    let cluster = builder().encrypted().start();
    chat(&cluster, "init rui=1 ana=2").run().done();
    script(&cluster, 1, "before\n").done();
    for space in ["chat", "chat-log"] {
        cluster.folder.command("space", &["encrypt", space, "--client", "0"]).done();
    }
    let ana = Person::join(&cluster, 2, "general");
    chat(&cluster, "invite tom=3").run().done();
    script(&cluster, 3, "after\n").done();
    ana.sees("after");
    chat(&cluster, "remove tom").run().done();
    script(&cluster, 1, "without tom\n").done();
    let all = ["rui: before", "tom: after", "rui: without tom"];
    assert_eq!(export(&cluster, "general --client 1"), all);
}
