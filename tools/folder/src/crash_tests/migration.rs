//! Lets a migration fail at each of its steps.

use std::fs;

use protocol::roster::slots::{self, Table};
use shared_registers::cluster::Paths;
use shared_registers::crypto::MAC_BYTES;
use shared_registers::ids::ServerId;

use super::{Site, crashes, put_back, tree};
use crate::admin::{self, Admin};
use crate::{Folder, migrate};

/// A folder as release 0.2 left it, with changed clients, and with files from Windows.
fn old_site() -> Site {
    let site = Site::new();
    site.change_of_clients()().unwrap();
    let paths = Paths::new(&site.dir);
    let edit = |name: &str, change: &dyn Fn(String) -> Vec<u8>| {
        let path = site.dir.join(name);
        fs::write(&path, change(fs::read_to_string(&path).unwrap())).unwrap();
    };
    let utf_16 = |text: String| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    let is_new = |line: &&str| line.starts_with("guest_keys") || line.starts_with("admin_key");
    edit("cluster.toml", &|text| {
        utf_16(text.split_inclusive('\n').filter(|line| !is_new(line)).collect())
    });
    let secret = format!("\"{}\"", "ab".repeat(32));
    for id in 0..3 {
        let secrets = format!("replies = [{secret}]\noperator = {secret}\nforwards = []\n");
        edit(&format!("keys/guest-{id}.key"), &|text| format!("{secrets}{text}").into());
    }
    edit("keys/operator.key", &|_| format!("replies = [{secret}, {secret}, {secret}]").into());
    for name in ["keys/host-1.key", "keys/clients.key", "clients.toml"] {
        edit(name, &utf_16);
    }
    for name in ["server.toml", ".had-clients"] {
        fs::remove_file(site.dir.join(name)).unwrap();
    }
    fs::write(paths.host_keys(ServerId(0)).with_extension("clients"), "old").unwrap();
    site
}

#[test]
fn a_migration_survives_a_crash_at_each_step() {
    let site = old_site();
    site.survives_crashes(|| migrate::run(&site.dir, None).map(drop));
    let findings = migrate::check(&site.dir).unwrap();
    assert_eq!([findings.required, findings.optional].concat(), [""; 0]);
    let of_host = fs::read(site.dir.join("keys/host-0.clients")).unwrap();
    assert!(slots::decode::<Table>(&of_host[MAC_BYTES + 8..]).unwrap().replies.is_empty());
}

#[test]
fn an_interrupted_migration_opens_for_no_program_and_makes_one_admin_key() {
    let site = old_site();
    let key_file = admin::key_path(&Paths::new(&site.dir));
    fs::remove_file(&key_file).unwrap();
    let old = tree(site.top.path());
    for steps in 0.. {
        put_back(site.top.path(), &old);
        let has_crashed = crashes(steps, || migrate::run(&site.dir, None).map(drop));
        let is_finished = migrate::check(&site.dir).unwrap().required.is_empty();
        assert_eq!(Folder::open(&site.dir).is_ok(), is_finished, "after {steps} steps");
        let first_key = fs::read(&key_file).ok();
        migrate::run(&site.dir, None).unwrap();
        assert!(first_key.is_none_or(|key| key == fs::read(&key_file).unwrap()), "{steps}");
        Admin::open(&site.dir, None).unwrap();
        if !has_crashed {
            return assert!(steps > 50);
        }
    }
}
