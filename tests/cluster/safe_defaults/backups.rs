//! A backup holds no secret key and can be restored, and `retire` asks.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;

use shared_registers::ids::ServerId;
use testing::processes::command::{CommandLine, CommandOutput};
use testing::processes::{Builder, Cluster, Folder, path};

use crate::DIFATO;
use crate::backup::{assert_refused, back_up, folder_of_host, restore};

/// The name of an entry. Servers see names even in an encrypted space.
const NAME: &str = "a-name-that-a-power-failure-tears";

/// Runs a script beside the cluster's folder `c`, with the usual umask.
fn script(folder: &Folder, text: &str) -> CommandOutput {
    let text = format!("cd \"$1\"; umask 022; difato() {{ \"$0\" \"$@\"; }}\n{text}");
    CommandLine::new("bash", ["-ec", &text, DIFATO, path(folder.beside())]).run()
}

/// The long hexadecimal words in a file, or in all files below a folder.
fn keys_in(at: &Path) -> Vec<String> {
    if at.is_dir() {
        let entries = fs::read_dir(at).unwrap();
        return entries.flat_map(|entry| keys_in(&entry.unwrap().path())).collect();
    }
    let text = String::from_utf8_lossy(&fs::read(at).unwrap()).into_owned();
    let words = text.split(|character: char| !character.is_ascii_hexdigit());
    // In a host's client list, a random byte follows a key, and it may look like a digit.
    let whole_bytes = |word: &str| word[..word.len() / 2 * 2].to_owned();
    words.filter(|word| word.len() >= 64).map(whole_bytes).collect()
}

fn offsets_of(wanted: &[u8], bytes: &[u8]) -> Vec<usize> {
    let windows = bytes.windows(wanted.len()).enumerate();
    windows.filter(|(_, window)| *window == wanted).map(|(at, _)| at).collect()
}

#[test]
fn a_backup_has_no_secret_key_and_restores_with_the_old_folder_or_the_saved_keys() {
    let mut cluster = Builder::without_flags(DIFATO).start();
    let (folder, paths) = (&cluster.folder, cluster.folder.paths());
    script(
        folder,
        "difato client add --dir c; difato put --dir c --client 32 --secret password swordfish
         difato backup --dir c monday; difato backup --dir c - | cat >piped",
    )
    .done();
    let public = [paths.cluster_toml(), paths.guest_keys(ServerId(0))].map(|file| keys_in(&file));
    let mut secrets = keys_in(&paths.keys());
    secrets.retain(|key| !public.iter().any(|public| public.contains(key)));
    assert!(secrets.len() > 32, "each client has a key");
    for name in ["monday", "piped"] {
        let bytes = fs::read(folder.beside().join(name)).unwrap();
        for key in &secrets {
            for form in [key.as_bytes(), &hex::decode(key).unwrap()] {
                assert!(offsets_of(form, &bytes).is_empty(), "{name} has the key {key}");
            }
        }
    }

    // With the backup alone, a thief is no client of the running cluster.
    let said = script(folder, "difato restore monday --dir thief").done();
    assert!(said.contains("restore again with --keys"), "{said}");
    let deletion = "cp c/cluster.toml thief; difato space delete etcd --dir thief --client 0 --yes";
    assert_ne!(script(folder, deletion).code, Some(0));
    folder.command("put", &["k", "v", "--space", "etcd", "--client", "0"]).done();

    // The second round can save the keys only if the first one has brought the admin key along.
    for steps in [
        "mv c old; difato restore monday --dir c --keys old; rm -r old",
        "difato cluster save-keys --dir c saved; rm -r c; difato restore piped --dir c --keys saved",
    ] {
        cluster.kill_all();
        script(&cluster.folder, &format!("{steps}; mkdir -p c/logs")).done();
        cluster = cluster.serving();
        let read = cluster.folder.command("get", &["password", "--client", "32"]);
        assert_eq!(read.done().trim(), "swordfish");
    }
}

#[test]
fn output_with_keys_is_private_also_in_a_file_that_the_shell_has_made() {
    let cluster = Builder::without_flags(DIFATO).start();
    script(
        &cluster.folder,
        "difato client export --dir c --id 1 >client; difato backup --dir c - >backup
         touch saved; difato cluster save-keys --dir c saved --print >text
         difato cluster init d; difato server export --dir d --id 0 >server",
    )
    .done();
    for name in ["client", "backup", "saved", "text", "server"] {
        let file = fs::metadata(cluster.folder.beside().join(name)).unwrap();
        assert!(file.len() > 0 && file.permissions().mode() & 0o777 == 0o600, "{name}: {file:?}");
    }
}

/// A stopped cluster with the entry [`NAME`]. On host 0, its record has changed and kept its CRC.
fn with_torn_record(value: &str) -> Cluster {
    /// The generator polynomial of CRC-32. Adding it anywhere leaves a CRC as it is.
    const POLYNOMIAL: [u8; 5] = [0x41, 0x06, 0x71, 0xdb, 0x01];
    let mut cluster = Builder::without_flags(DIFATO).start();
    cluster.folder.command("put", &[NAME, value]).done();
    let (_, last) = back_up(&cluster.folder, "intact");
    cluster.ids().for_each(|id| cluster.await_delivered(id, last));
    cluster.kill_all();
    let read_file = cluster.folder.paths().read_file(ServerId(0));
    let file = File::options().read(true).write(true).open(read_file).unwrap();
    let torn: Vec<_> = NAME.bytes().zip(POLYNOMIAL).map(|(byte, bits)| byte ^ bits).collect();
    let (description, mut start) = (cluster.folder.description(), vec![0; 64 << 10]);
    let mut copies = 0;
    for writer in ServerId::all(cluster.n()) {
        let ring = 8 * description.geometry(ServerId(0)).stream_ring(writer).base as u64;
        file.read_exact_at(&mut start, ring).unwrap();
        for at in offsets_of(NAME.as_bytes(), &start) {
            file.write_all_at(&torn, ring + at as u64).unwrap();
            copies += 1;
        }
    }
    assert!(copies > 0, "host 0 has the record");
    cluster
}

#[test]
fn a_torn_record_gets_into_no_backup() {
    let cluster = with_torn_record("short");
    let host = folder_of_host(&cluster.folder, ServerId(0));
    let refused = script(&host, "difato backup --dir c --allow-stale torn");
    assert_refused(&refused, 1, "holds a damaged record");
    assert!(!host.beside().join("torn").exists());

    // The files of the two other hosts are enough.
    restore(&cluster.folder, &[&back_up(&cluster.folder, "of the others").0]);
    assert_eq!(cluster.serving().folder.command("get", &[NAME]).done().trim(), "short");
}

#[test]
fn even_a_host_without_tags_reports_no_backup_that_a_restore_refuses() {
    // The state names a payload of this size by its digest, which the torn one does not fit.
    let cluster = with_torn_record(&"v".repeat(4096));
    fs::remove_file(cluster.folder.paths().tags(ServerId(0))).unwrap();
    let host = folder_of_host(&cluster.folder, ServerId(0));
    for target in ["torn", "- >redirected", "- | cat >piped"] {
        let line = format!("set -o pipefail; difato backup --dir c --allow-stale {target}");
        let said = script(&host, &line);
        assert!(said.code == Some(1) && said.stderr.contains("no restore would accept"), "{said}");
    }
    assert!(!host.beside().join("torn").exists());
}

#[test]
fn without_a_terminal_retire_needs_the_operators_word() {
    let folder = Builder::without_flags(DIFATO).init();
    assert_refused(&script(&folder, "difato retire --dir c --id 2 </dev/null"), 2, "give --yes");
    assert_refused(&script(&folder, "echo y | difato retire --dir c --id 2"), 2, "give --yes");
    assert!(!folder.paths().retired().exists());
    script(&folder, "difato retire --dir c --id 2 --yes </dev/null").done();
    assert!(folder.paths().retired().exists());
}
