use shared_registers::cluster::{Cluster, Durability};

use super::relied::{Traces, complete_server};
use super::settings::{SmallRings, for_new_registers, with_large_payload};
use super::*;

const TEXT: &str = "# für Zürich\nf = 1\n";

fn utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

/// The new text and its causes. A second conversion must find nothing to do.
#[track_caller]
fn changed(name: &str, bytes: impl AsRef<[u8]>) -> Option<(String, Vec<Cause>)> {
    let Conversion { bytes, causes } = convert(name, bytes.as_ref()).unwrap()?;
    assert!(convert(name, &bytes).unwrap().is_none());
    Some((String::from_utf8(bytes.to_vec()).unwrap(), causes))
}

/// A `cluster.toml` of release 0.2.
fn cluster_toml(ring_bytes: u64) -> String {
    format!(
        "# first-settings: level=0002\ncluster_id = \"{}\"\nf = 0\nclients = 1\napplication = \
         \"coordination\"\n\n[timing]\nchange_cap_ms = 600\n\n[limits]\ndurability = \
         \"disk\"\nmax_payload_bytes = 2097152 # ours\nring_bytes = \
         {ring_bytes}\n\n[[server]]\nid = 0\ntrusted = \"127.0.0.1:1\"\n\
         payload = \"127.0.0.1:2\"\n",
        "ab".repeat(32)
    )
}

#[test]
fn every_encoding_of_earlier_releases_becomes_the_same_text() {
    let marked = format!("\u{feff}{}", TEXT.replace('\n', "\r\n"));
    let [little, big] = ["UTF-16LE", "UTF-16BE"].map(Cause::Encoding);
    let latin_1 = |text: &str| text.chars().map(|character| character as u8).collect();
    let all: [(Vec<u8>, Cause); 10] = [
        (utf_16(&marked, u16::to_le_bytes), little.clone()),
        (utf_16(&marked, u16::to_be_bytes), big.clone()),
        (utf_16(TEXT, u16::to_le_bytes), little.clone()),
        (utf_16(TEXT, u16::to_be_bytes), big),
        ([utf_16(TEXT, u16::to_le_bytes), b"\n".to_vec()].concat(), little.clone()),
        (latin_1(TEXT), Cause::Encoding("Latin-1")),
        (latin_1(&TEXT.replace("f =", "f\u{a0}=")), Cause::Encoding("Latin-1")),
        (TEXT.replace('\n', "\r").into(), Cause::Invisible),
        (TEXT.replace("f =", "f\u{a0}=").into(), Cause::Invisible),
        (TEXT.replace("f =", "f\u{feff}=").into(), Cause::Invisible),
    ];
    for (bytes, cause) in all {
        for name in ["server.toml", "keys/client-1.key", "keys/spaces/etcd.next"] {
            let expected = Some((TEXT.to_owned(), vec![cause.clone()]));
            assert_eq!(changed(name, &bytes), expected, "{bytes:?}");
        }
        assert_eq!(changed("keys/host-0.clients", &bytes), None);
    }
    let name = utf_16("etcd\r\n", u16::to_le_bytes);
    assert_eq!(changed("served-space", name), Some(("etcd\n".to_owned(), vec![little])));
}

#[test]
fn a_file_that_this_release_reads_alike_stays() {
    let marked = format!("\u{feff}{}", TEXT.replace('\n', "\r\n"));
    for text in [TEXT, &marked, "", "# a\u{a0}b\nf = 1", "image = \"a\\u00A0b\"", "no TOML"] {
        assert_eq!(changed("server.toml", text), None, "{text:?}");
    }
}

#[test]
fn a_no_break_space_keeps_the_meaning_that_it_had() {
    let in_value = changed("server.toml", "image = \"/opt/a\u{a0}b\"\n");
    assert_eq!(in_value, Some(("image = \"/opt/a b\"\n".into(), vec![Cause::InvisibleInValue])));
    let in_first_settings = changed("first-settings", "#\u{a0}first-settings: level=5\n");
    assert_eq!(in_first_settings.unwrap().0, "# first-settings: level=5\n");
}

#[test]
fn a_no_break_space_that_this_release_stores_is_not_converted() {
    let text = "ship = 'cp \"a\u{a0}b\" \\\u{feff}' # why\nall = [{ name = \"\\u007F\u{a0}\" }]\n";
    let stored = for_archive("backups.toml", text.as_bytes());
    assert_eq!(changed("backups.toml", &stored), None);
    let stored = str::from_utf8(&stored).unwrap();
    assert_eq!(stored.parse::<Table>().unwrap(), text.parse::<Table>().unwrap());
    assert!(stored.is_ascii() && stored.contains(" # why\n"), "{stored}");
}

#[test]
fn a_file_that_no_release_could_read_is_left_alone_and_not_quoted() {
    let guessed = b"# Z\xfcrich\nf = 1\nimage = \"z\xe4hler\"\n";
    assert!(convert("server.toml", guessed).err().unwrap().contains("line 3 is not in UTF-8"));
    let damaged = utf_16(&format!("#\n{} = [", "ab".repeat(32)), u16::to_le_bytes);
    let error = convert("keys/admin.key", &damaged).err().unwrap();
    assert!(error.contains("line 2") && !error.contains("abab"), "{error}");
    let junk = [&[0][..], &[0xff], &[0xff, 0xfe, 0, 0xd8], &[0; 9], &[0x80; 9], &damaged];
    for bytes in junk {
        for name in ["cluster.toml", "keys/guest-0.key"] {
            assert_eq!(*converted(name, bytes), bytes);
        }
    }
}

#[test]
fn keys_expire_and_no_other_line_changes() {
    let old = cluster_toml(64 << 20);
    let (new, causes) = changed("cluster.toml", &old).unwrap();
    let line = "# Written by `difato migrate`. Do not remove it.\nguest_keys = \"expiring\"\n";
    assert_eq!((new.replace(line, ""), causes), (old.clone(), vec![Cause::FixedKeys]));
    let with = |scheme: &str| new.replace("expiring", scheme);
    for (scheme, is_fixed) in [("fixed", true), ("Prepared", false)] {
        assert_eq!(changed("cluster.toml", with(scheme)).unwrap().0, new);
        assert_eq!(has_fixed_operator_key(with(scheme).as_bytes()), is_fixed);
    }
    assert!(has_fixed_operator_key(old.as_bytes()));
    for text in [with("EXPIRING"), with("expired"), String::new()] {
        assert_eq!(changed("cluster.toml", text), None);
    }
}

#[test]
fn a_guest_keeps_only_the_public_keys() {
    let old = "replies = ['1']\npublics = ['2']\noperator = '3'\n[[forwards]]\nkey = '4'\n";
    let new = "publics = [\"2\"]\n".to_owned();
    assert_eq!(changed("keys/guest-1.key", old), Some((new.clone(), vec![Cause::GuestSecrets])));
    assert_eq!(changed("keys/client-1.key", old), None);
    assert_eq!(guest_file(b"orders = ['1']\npublics = ['2']\nlinks = []"), Some(new));
}

#[test]
fn the_payload_grows_if_the_rings_hold_it_or_are_made_anew() {
    let current = |ring_bytes| changed("cluster.toml", cluster_toml(ring_bytes)).unwrap().0;
    let (usual, small) = (current(64 << 20), current(32 << 20));
    let raised = with_large_payload(&usual).unwrap().unwrap();
    assert_eq!(raised, usual.replace("2097152", "4194304"));
    assert_eq!(with_large_payload(&raised), Ok(None));
    assert_eq!(with_large_payload(&small.replace("coordination", "kv")), Ok(None));
    assert_eq!(with_large_payload(&small), Err(SmallRings));
    for (old, ring_bytes) in [(small, 64 << 20), (current(128 << 20), 128 << 20)] {
        let limits = Cluster::parse(&for_new_registers(&old).unwrap()).unwrap().limits;
        assert_eq!((limits.max_payload_bytes, limits.ring_bytes), (4 << 20, ring_bytes));
    }
}

/// Calls `look` with the traces of a folder that has these files.
fn with_files<T>(files: &str, look: impl FnOnce(&Traces<'_>) -> T) -> T {
    look(&Traces { has: &|name| files.split(' ').any(|file| file == name), servers: 3 })
}

#[test]
fn a_weak_value_is_written_only_if_an_earlier_release_has_run_with_it() {
    let all = "wall = \"none\", record_tags = true, always_sync_first = false";
    let marked = "registers/1/read registers/1/tags .had-record_tags";
    for (files, text, has_first_settings, added) in [
        ("registers/1/read", "", false, all),
        ("registers/1/read", "", true, "wall = \"none\""),
        (
            "registers/1/read",
            "wall = 'vm'\nrecord_tags = false\nalways_sync_first = true",
            false,
            "",
        ),
        (&format!("{marked} .had-wall"), "", false, "always_sync_first = false"),
        (&format!("{marked} snapshots/1.disk .had-always_sync_first"), "", false, ""),
        (".had-wall .had-vm", "", false, "wall = \"vm\""),
        ("registers/1/read registers/1/tags", "", false, ""),
        ("registers/1/fresh", "", false, ""),
    ] {
        let lines = with_files(files, |traces| traces.server_lines(has_first_settings));
        let found = complete_server(text, lines).map(|(_, added)| added.join(", "));
        assert_eq!(found.unwrap_or_default(), added, "{files}");
    }
}

#[test]
fn a_lost_line_of_the_cluster_gets_the_value_that_the_folder_has_had() {
    let whole = changed("cluster.toml", cluster_toml(64 << 20)).unwrap().0;
    let lost = whole.replace("[timing]\nchange_cap_ms", "#").replace("durability", "#");
    for (files, durability, cap_ms) in [
        (".had-wall", Durability::Process, 20_000),
        ("registers/0/read", Durability::Process, 20_000),
        (".had-durability .had-change_cap_ms", Durability::Disk, 600),
        ("registers/0/read registers/0/tags", Durability::Disk, 600),
    ] {
        let fallback = with_files(files, |traces| traces.fallback(false));
        let new = convert_with("cluster.toml", lost.as_bytes(), fallback).unwrap().unwrap().bytes;
        let Cluster { limits, timing, .. } = Cluster::parse(str::from_utf8(&new).unwrap()).unwrap();
        assert_eq!((limits.durability, timing.change_cap_ms), (durability, cap_ms), "{files}");
        assert_eq!(changed("cluster.toml", &new), None);
    }
}
