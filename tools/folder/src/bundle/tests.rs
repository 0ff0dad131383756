use std::fs;
use std::io::Cursor;
use std::os::unix::fs::{FileExt, MetadataExt};

use shared_registers::ids::ServerId;
use tar::EntryType;
use testing::processes::Folder;

use super::*;

/// A bundle of server 1, with what `more` adds.
fn sample(folder: &Folder, more: impl FnOnce(&mut Writer<'_, &mut Vec<u8>>)) -> Vec<u8> {
    let (paths, mut bytes) = (folder.paths(), Vec::new());
    let mut writer =
        Writer::start(&mut bytes, &paths, &Party::Server(1), &SpaceKeys::default()).unwrap();
    more(&mut writer);
    writer.finish(|| Ok(())).unwrap();
    bytes
}

fn unpack(bytes: &[u8]) -> Result<tempfile::TempDir> {
    let to = tempfile::tempdir().unwrap();
    Input::new(Cursor::new(bytes.to_vec())).begin()?.unpack(&Paths::new(to.path()))?;
    Ok(to)
}

#[track_caller]
fn refusal(bytes: &[u8]) -> String {
    let error = unpack(bytes).unwrap_err();
    assert!(error.is::<crate::error::BadInput>(), "{error}");
    error.to_string()
}

#[test]
fn cuts_and_changed_bytes_are_refused() {
    let mut bytes = sample(&Folder::made(1, 1, |_| {}), |_| {});
    unpack(&bytes).unwrap();
    assert!(refusal(&[]).contains("empty"));
    for at in (1..bytes.len()).filter(|at| at % 31 == 0 || at % BLOCK == 0) {
        assert!(refusal(&bytes[..at]).contains("cut off"), "{at}");
        bytes[at] ^= 1;
        refusal(&bytes);
        bytes[at] ^= 1;
    }
}

#[test]
fn only_regular_files_of_the_party_are_unpacked() {
    let folder = Folder::made(1, 1, |_| {});
    let with = |name: &str, kind, size| {
        sample(&folder, |writer| {
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(kind);
            header.set_link_name("cluster.toml").unwrap();
            header.set_mode(0o4777);
            header.set_size(size);
            header.set_cksum();
            writer.archive.append(&header, io::empty()).unwrap();
        })
    };
    let to = unpack(&with("snapshots/1/part", EntryType::Regular, 0)).unwrap();
    assert_eq!(to.path().join("snapshots/1/part").metadata().unwrap().mode() & 0o7777, 0o600);
    let outside = folder.dir.join("outside");
    let names = "../outside snapshots/1/../../../outside snapshots/1/.. snapshots/0/part \
                 keys/host-0.key keys/host-1.key cluster.toml server.toml/";
    for name in names.split(' ').chain(outside.to_str()) {
        assert!(refusal(&with(name, EntryType::Regular, 0)).contains("damaged"), "{name}");
    }
    for kind in [EntryType::Symlink, EntryType::Link, EntryType::Directory, EntryType::Fifo] {
        assert!(refusal(&with("server.toml", kind, 0)).contains("damaged"), "{kind:?}");
    }
    for name in ["server.toml", "snapshots/1.disk"] {
        assert!(refusal(&with(name, EntryType::Regular, 1 << 50)).contains("damaged"), "{name}");
    }
}

#[test]
fn an_endless_header_is_not_read_into_memory() {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(EntryType::GNULongName);
    header.set_size(1 << 50);
    header.set_cksum();
    let endless = io::Read::chain(Cursor::new(*header.as_bytes()), io::repeat(b'a'));
    assert!(Input::new(endless).begin().is_err());
}

#[test]
fn holes_take_no_space() {
    let folder = Folder::made(1, 1, |_| {});
    let file = File::create(folder.paths().read_file(ServerId(1))).unwrap();
    file.write_all_at(b"record", 1 << 20).and_then(|()| file.set_len(4 << 20)).unwrap();
    let bytes = sample(&folder, |_| {});
    assert!(bytes.len() < 1 << 20);
    let to = unpack(&bytes).unwrap();
    let read = |dir: &Path| fs::read(Paths::new(dir).read_file(ServerId(1))).unwrap();
    assert!(read(to.path()) == read(&folder.dir));
}

#[test]
fn a_bundle_with_fixed_keys_another_encoding_and_one_sync_is_migrated() {
    let folder = Folder::made(1, 1, |_| {});
    let (paths, mut bytes) = (folder.paths(), Vec::new());
    let read = |paths: &Paths, name: &str| fs::read_to_string(paths.dir().join(name)).unwrap();
    let utf_16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    let [config, host, guest] = ["cluster.toml", "keys/host-1.key", "keys/guest-1.key"];
    let hashing = Hashing { to: &mut bytes, hasher: blake3::Hasher::new() };
    let mut writer = Writer { archive: tar::Builder::new(hashing), paths: &paths };
    for (name, contents) in [
        (LABEL, br#"{"format":1,"party":{"server":1},"one_sync":true}"#.to_vec()),
        (config, utf_16(&read(&paths, config).replace("expiring", "fixed"))),
        (host, utf_16(&read(&paths, host))),
        (guest, format!("replies = []\n{}", read(&paths, guest)).into()),
    ] {
        writer.add_bytes(name, &contents, 0o600).unwrap();
    }
    writer.finish(|| Ok(())).unwrap();
    let unpacked = unpack(&bytes).unwrap();
    for name in [config, host, guest] {
        assert_eq!(read(&Paths::new(unpacked.path()), name), read(&paths, name), "{name}");
    }
}
