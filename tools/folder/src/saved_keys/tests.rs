use super::forms::{Files, open, to_bundle};
use super::*;

/// Format 1, of a cluster with one server and two clients that exists only for this test.
const TEXT: &str = include_str!("sample.txt");

fn files(bytes: impl AsRef<[u8]>) -> Files {
    open(bytes.as_ref()).unwrap().files
}

fn error(bytes: impl AsRef<[u8]>) -> String {
    open(bytes.as_ref()).err().expect("it must not open")
}

#[test]
fn format_1_stays_readable() {
    let saved = SavedKeys::checked(Path::new("note"), open(TEXT.as_bytes()).unwrap()).unwrap();
    assert!(saved.admin_key().is_some() && saved.lacking_clients().is_empty());
    assert_eq!(saved.damaged_file(), None);
    assert_eq!(ids(&saved.space_keys()).len(), 2);
    assert!(ClusterText::new(&saved.config).unwrap().first_settings().unwrap().is_some());
    assert!(files(&*saved.to_text().unwrap()) == files(TEXT));
}

#[test]
fn the_text_survives_editors_and_mail() {
    let wrapped = |width| Vec::from_iter(TEXT.as_bytes().chunks(width)).join(&b'\n');
    let mut all = vec![
        wrapped(7),
        wrapped(64),
        TEXT.replace("--", "\u{2014}").into(),
        [b"Schl\xfcssel:\n", TEXT.as_bytes(), b"saved on Monday"].concat(),
        format!("\u{feff}{TEXT}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ];
    let ends = ["\r\n", "\r", "", " ", "\n\n", " \n\t  ", "\n> ", "\u{200b}\n\u{a0}"];
    all.extend(ends.map(|end| TEXT.replace('\n', end).into_bytes()));
    for (index, text) in all.iter().enumerate() {
        assert!(files(text) == files(TEXT), "variant {index}");
    }
}

#[test]
fn every_typo_is_noticed_in_its_line() {
    let lines = Vec::from_iter(TEXT.lines());
    for (number, line) in (1..).zip(&lines).take(lines.len() - 1).skip(1) {
        for (at, digit) in line.char_indices() {
            let other = if digit == 'l' { "I" } else { "l" };
            for new in [other, "", &format!("{other}{digit}")] {
                let changed = [&line[..at], new, &line[at + 1..]].concat();
                let why = error(TEXT.replace(&format!("\n{line}\n"), &format!("\n{changed}\n")));
                let places = [format!("line {number},"), format!("lines {number} to")];
                // A missing last digit shows only later if the next line begins with the same.
                let is_late = new.is_empty() && lines[number].starts_with(digit);
                assert!(is_late || places.iter().any(|it| why.contains(it)), "{number}: {why}");
            }
        }
    }
    for missing in 0..lines.len() {
        error([&lines[..missing], &lines[missing + 1..]].concat().join("\n"));
    }
    assert!(error(TEXT.repeat(2)).contains("several"));
    assert!(error(TEXT.replace("KEYS 1", "KEYS 2")).contains("newer release"));
}

#[test]
fn a_damaged_original_does_not_pass_for_one_that_was_packed_again() {
    let whole = to_bundle(&files(TEXT)).unwrap().to_vec();
    assert!(files(&whole) == files(TEXT));
    for at in (0..=whole.len() - 512).step_by(32) {
        error(&whole[..at]);
        let mut changed = whole.clone();
        changed[at] ^= 1;
        error(&changed);
        changed[at..].fill(0);
        error(&changed);
    }
}
