//! What a command makes of a decoder that lies, and that no command decodes by itself.

use std::fs;
use std::path::Path;

use protocol::application::Bytes;

use super::*;

/// The calls that decode a disk, a snapshot or an application's state, or that replay records.
const DECODES: [&str; 14] = [
    "StoreReader::open",
    "StoreReader::of_disk",
    "Manifest::decode",
    "Part::verified",
    "Snapshot::assemble",
    "replica_config(",
    "restore_application",
    ".successor()",
    ".continued_by(",
    ".restored_as(",
    ".restored_on(",
    ".carried_into(",
    ".before(",
    "answer_all(",
];

/// Returns the number of files that it has checked.
fn check_sources(path: &Path) -> usize {
    if ["decoding/locked", "decoding/tests"].iter().any(|it| path.with_extension("").ends_with(it))
    {
        return 0;
    }
    if path.is_dir() {
        return fs::read_dir(path).unwrap().map(|it| check_sources(&it.unwrap().path())).sum();
    }
    let text = fs::read_to_string(path).unwrap_or_default();
    for call in DECODES {
        assert!(!text.contains(call), "{} has `{call}`; use state::decoding", path.display());
    }
    1
}

#[test]
fn w9_only_the_locked_code_decodes() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    assert!(check_sources(&root.join("tools")) + check_sources(&root.join("src")) > 200);
}

/// A decoder that says this, whatever it is asked.
fn saying(say: impl FnOnce(&mut Channel) -> io::Result<()> + Send + 'static) -> Decoder {
    let answer = |channel: &mut Channel, _| {
        say(channel)?;
        loop {
            channel.number()?;
        }
    };
    Decoder::in_thread("a test", None, answer).unwrap()
}

fn verifier_with(decoder: Decoder) -> Verifier {
    let mut verifier = Verifier::new(&Cluster::new(ClusterId([1; 32]), 1, 1, "log", Vec::new()));
    verifier.decoder = Some(decoder);
    verifier
}

fn send_all(channel: &mut Channel, numbers: &[u64]) -> io::Result<()> {
    numbers.iter().try_for_each(|number| channel.send_number(*number))
}

#[test]
fn w9_a_decoder_cannot_change_what_a_manifest_says() {
    let snapshot = Snapshot::of_chunks(3, 1, [b"true".to_vec()]);
    let is_believed = |delivered: u64, chunk: &'static str| {
        let decoder = saying(move |channel| {
            // Yes, and the checkpoint. Then the content's numbers, and one part.
            send_all(channel, &[1, 0, 1, 1, 1, 1])?;
            send_all(channel, &[delivered, 0, 0, 1, 1])?;
            wire::send_entry(channel, &Part::new(Kind::Application, chunk.into(), vec![]).entry())
        });
        verifier_with(decoder).outline(snapshot.manifest().clone()).is_ok()
    };
    assert!(is_believed(0, "true"));
    assert!(!is_believed(0, "fake") && !is_believed(1, "true"));
}

#[test]
fn w9_a_decoder_cannot_vouch_for_another_part() {
    let entry = Part::new(Kind::Clients, vec![7; 32].into(), vec![vec![7; 8].into()]).entry();
    let is_believed = |byte: u8, head: u64, body: u64| {
        let decoder = saying(move |channel| send_all(channel, &[1, head, 1, body]));
        matches!(verifier_with(decoder).part(&entry, vec![byte; 40].into()), Ok(Some(_)))
    };
    assert!(is_believed(7, 32, 8));
    for (byte, head, body) in [(6, 32, 8), (7, 33, 7), (7, 32, 7), (7, 32, 9), (7, u64::MAX, 8)] {
        assert!(!is_believed(byte, head, body), "{byte} {head} {body}");
    }
}

#[test]
fn w9_a_decoder_cannot_add_a_part_of_the_application() {
    for (kind, is_believed) in [(Kind::Backlog, true), (Kind::Application, false)] {
        let mut decoder = saying(move |channel| {
            send_all(channel, &[0, 0, 0, 1, 1])?;
            wire::send_part(channel, &Part::new(kind, Bytes::new(), Vec::new()))
        });
        let answer = decoder.ask(Budget::new(0, ANSWER_BYTES), |channel| content(channel, &[]));
        assert_eq!(answer.is_ok(), is_believed);
    }
}

#[test]
fn w9_a_decoder_can_name_only_what_could_be_a_space() {
    for name in ["team/billing", "a\nb", "a+b", "a\x1b[2J", ""] {
        let mut decoder = saying(move |channel| {
            channel.send_bytes(name.as_bytes())?;
            channel.send_bytes(format!("1-{:032}", 0).as_bytes())
        });
        let answer = decoder.ask(Budget::new(0, ANSWER_BYTES), encrypted_space);
        assert_eq!(answer.is_ok(), name == "team/billing", "{name:?}");
    }
}
