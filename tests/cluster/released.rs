//! Opens what each release has stored. `tests/released` holds the folders of clusters that those
//! releases stopped, their backups and saved keys, and the texts that they printed. A test may gain
//! the commands of a documented migration, but no stored file and no expected text ever changes.
//!
//! | module | subject |
//! |---|---|
//! | `v0_1` to `v0_3`, `v0_5` to `v0_7` | the samples of one release |
//! | `encrypted` | one sample with the same entries from each release since 0.4.0 |
//! | `last_modes` | the kinds of clusters that only releases up to 0.7.0 could make |
//! | `lost_line` | a backup of 0.4.0 that lacks the first settings |
//! | `put_back` | single entries from old backups |
//! | `unmigrated` | what programs do with a folder that needs `difato migrate` |
//! | `small_rings`, `killed` | `difato migrate --into`; a migration that is killed |

mod encrypted;
mod killed;
mod last_modes;
mod lost_line;
mod put_back;
mod small_rings;
mod unmigrated;
mod v0_1;
mod v0_2;
mod v0_3;
mod v0_5;
mod v0_6;
mod v0_7;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ruzstd::decoding::StreamingDecoder;
use serde_json::Value;
use testing::processes::command::{CommandLine, Running};
use testing::processes::{Folder, path, poll, until_ok};

use crate::DIFATO;
use crate::server_run::{await_line, stop};
use crate::up::{interrupt, up};

/// The block size for copying. A block of zeros stays a hole.
const BLOCK: usize = 64 << 10;

fn released(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(name)
}

fn expected(sample: &str) -> String {
    fs::read_to_string(released(&format!("expected-{sample}.txt"))).unwrap()
}

/// The part of an expected text before the restore.
fn expected_before_restore(sample: &str) -> String {
    expected(sample).split_once("== restored\n").unwrap().0.to_owned()
}

/// Migrates the operator's folder, and then the `others` beside it with its admin key.
fn migrate(folder: &Folder, others: &str) {
    let operator = path(&folder.dir);
    let commands = format!(
        r#"difato migrate --dir {operator}
        key=$(sed -n 's/^admin_key = "\(.*\)"/\1/p' {operator}/cluster.toml)
        for dir in {others}; do difato migrate --dir $dir --admin-key $key; done
        for dir in {operator} {others}; do difato migrate --dir $dir --check; done"#
    );
    script(folder, &commands).run().done();
}

/// Finishes the upgrade of the running cluster whose operator has the folder `dir`.
fn finish_upgrade(folder: &Folder, dir: &str) -> String {
    until_ok("all servers have caught up", || {
        let said =
            script(folder, &format!("difato cluster finish-upgrade --dir {dir} --yes")).run();
        if said.code == Some(0) { Ok(said.stdout) } else { Err(said.to_string()) }
    })
}

/// Finishes the upgrade of a folder with all servers, restarts them, and returns what `read` finds.
fn finish_and_read<T>(folder: &Folder, read: impl FnOnce() -> T) -> T {
    let running = up(folder);
    finish_upgrade(folder, path(&folder.dir));
    interrupt(running);
    let running = up(folder);
    let found = read();
    interrupt(running);
    found
}

/// Migrates the folders `c` and `s0` to `s2`, finishes their upgrade, and restarts the servers.
fn upgrade_servers(folder: &Folder) -> [Running; 3] {
    migrate(folder, "s0 s1 s2");
    let servers = start_ready(folder, "s");
    finish_upgrade(folder, "c");
    drop(servers.map(stop));
    start_ready(folder, "s")
}

fn start_ready(folder: &Folder, name: &str) -> [Running; 3] {
    let mut servers = start_servers(folder, name);
    servers.iter_mut().for_each(|server| await_line(server, "is ready"));
    servers
}

/// Makes a backup, and copies the folder's present keys. Returns the arguments of its restore.
fn back_up_with_keys(folder: &Folder, name: &str) -> String {
    let commands = format!(
        "difato backup --dir c {name}; mkdir {name}.keys; cp -r c/*.toml c/keys {name}.keys"
    );
    script(folder, &commands).run().done();
    format!("{name} --keys {name}.keys")
}

/// Replaces the folder by one that `difato restore` makes with these arguments.
fn restore_here(folder: &Folder, arguments: &str) {
    let dir = path(&folder.dir);
    script(folder, &format!("rm -r {dir}; difato restore {arguments} --dir {dir}")).run().done();
    folder.move_to_own_addresses();
}

/// The mode and the contents of everything below `dir`. Register files are too large to read each
/// time, so their size and their time of modification stand for their bytes.
fn contents(dir: &Path) -> BTreeMap<PathBuf, (u32, String)> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let (name, found) = (PathBuf::from(entry.file_name()), entry.metadata().unwrap());
        let text = if found.is_dir() {
            all.extend(contents(&entry.path()).into_iter().map(|(sub, of)| (name.join(sub), of)));
            String::new()
        } else if found.is_file() && found.len() < BLOCK as u64 {
            fs::read(entry.path()).unwrap().escape_ascii().to_string()
        } else {
            format!("{} bytes of {:?}", found.len(), found.modified().unwrap())
        };
        all.insert(name, (found.mode(), text));
    }
    all
}

/// Fails with the names of the files that differ, and not with megabytes of their contents.
#[track_caller]
fn assert_same(
    found: &BTreeMap<PathBuf, (u32, String)>,
    wanted: &BTreeMap<PathBuf, (u32, String)>,
    when: &str,
) {
    let differing =
        found.keys().chain(wanted.keys()).filter(|name| found.get(*name) != wanted.get(*name));
    let differing: Vec<_> = differing.collect();
    assert!(differing.is_empty(), "{when}: {differing:?}");
}

/// Old clients take the addresses from a signed plan. So those stay, and tests take turns.
fn stored_addresses() -> TcpListener {
    let patience = Duration::from_secs(300);
    poll("no other test uses the stored addresses", patience, Duration::from_millis(100), || {
        TcpListener::bind("127.0.0.1:27300").ok()
    })
}

/// Starts the three servers whose folders have this name and their id.
fn start_servers(folder: &Folder, name: &str) -> [Running; 3] {
    let flags = format!("--supervised-by {} --dir {name}", std::process::id());
    [0, 1, 2].map(|id| script(folder, &format!("exec \"$0\" server run {flags}{id}")).spawn())
}

/// Restores `monday.backup` on three new servers. The plan and the seal get these flags.
fn restore_servers(folder: &Folder, flags: &str) -> [Running; 3] {
    let restore = format!(
        "for id in 0 1 2; do
             difato server prepare --dir n$id --trusted 127.0.0.1:$((27301 + id)) \
                 --payload 127.0.0.1:$((27401 + id)) >$id.pub
         done
         difato cluster plan --dir c {flags} --backup monday.backup 0.pub 1.pub 2.pub
         for id in 0 1 2; do difato restore monday.backup --dir n$id --plan c/plan.toml; done"
    );
    script(folder, &restore).run().done();
    let servers = start_servers(folder, "n");
    script(folder, &format!("difato cluster seal --dir c {flags}")).run().done();
    servers
}

/// Asks for the record in `taken-over` as a hand-back does. The command reads a fixed path.
fn assert_record_loads_whole(folder: &Folder) {
    // Each frame begins with five bytes. An empty stream follows the step, and precedes the answer.
    let load = r#"mkdir lib; cp -r taken-over lib/difato-take-over; cp "$0" difato
        printf 'm\0\0\0\6"Load"c\0\0\0\0' | unshare --map-root-user --mount \
            sh -ec 'mount --bind lib /var/lib; ./difato etcd member-steps' >answer
        tail -c +11 answer"#;
    let answer: Value = serde_json::from_str(&script(folder, load).run().done()).unwrap();
    let file = fs::read(folder.beside().join("taken-over/record.json")).unwrap();
    let file: Value = serde_json::from_slice(&file).unwrap();
    for (name, value) in file["record"].as_object().unwrap() {
        assert_eq!(&answer["Ok"]["record"][name], value, "{answer}");
    }
    for name in ["machine", "alone"] {
        assert_eq!(answer["Ok"][name], file[name], "{answer}");
    }
}

/// A script that runs beside the cluster's folder. The samples name machines that are not ours, so
/// its `ssh` always fails.
fn script(folder: &Folder, text: &str) -> CommandLine {
    fs::create_dir_all(folder.beside().join("bin")).unwrap();
    if let Err(error) = symlink("/bin/false", folder.beside().join("bin/ssh")) {
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
    }
    let text = format!("cd \"$1\"; PATH=$1/bin:$PATH; difato() {{ \"$0\" \"$@\"; }}\n{text}");
    CommandLine::new("bash", ["-ec", &text, DIFATO, path(folder.beside())])
}

/// The stopped cluster in an archive of `tests/released`, at unused addresses. It is not migrated.
pub(crate) fn stored_cluster(archive: &str) -> Folder {
    let temp = tempfile::Builder::new().prefix("difato-test-").tempdir().unwrap();
    unpack(&released(archive), temp.path());
    let folder = Folder::existing(DIFATO, temp, "c");
    folder.move_to_own_addresses();
    folder
}

/// The operator's folder in an archive whose servers have folders of their own beside it.
fn stored_machines(archive: &str) -> Folder {
    let folder = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    unpack(&released(archive), folder.beside());
    folder
}

/// Unpacks an archive. Register files are mostly holes, and stay so.
fn unpack(archive: &Path, into: &Path) {
    let packed = File::open(archive).unwrap();
    let mut archive = tar::Archive::new(StreamingDecoder::new(packed).unwrap());
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let kind = entry.header().entry_type();
        if kind.is_file() || kind.is_gnu_sparse() {
            let at = into.join(entry.path().unwrap());
            copy_with_holes(&mut entry, &at).unwrap_or_else(|e| panic!("{}: {e}", path(&at)));
        } else {
            entry.unpack_in(into).unwrap();
        }
    }
}

fn copy_with_holes(from: &mut tar::Entry<'_, impl Read>, to: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    let mode = fs::Permissions::from_mode(from.header().mode()?);
    let mut file = File::create_new(to)?;
    file.set_permissions(mode)?;
    let (mut block, zeros) = (vec![0; BLOCK], vec![0; BLOCK]);
    let mut at = 0;
    loop {
        let bytes = from.by_ref().take(BLOCK as u64).read(&mut block)?;
        if bytes == 0 {
            return file.set_len(at);
        }
        if block[..bytes] != zeros[..bytes] {
            file.seek(SeekFrom::Start(at))?;
            file.write_all(&block[..bytes])?;
        }
        at += bytes as u64;
    }
}
