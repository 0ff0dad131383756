//! Opens what the releases from d0164e9 on stored: three servers with encrypted spaces and
//! etcd's users, the operator's folder, a client's bundle, a backup and the saved keys.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use testing::processes::permit::Permit;
use testing::processes::{Folder, until};

use super::{
    expected, finish_upgrade, restore_servers, script, start_servers, stored_addresses,
    stored_machines, upgrade_servers,
};
use crate::etcd::http::Exchange;
use crate::server_run::{await_line, stop};

/// The code of gRPC for a missing right.
const PERMISSION_DENIED: u8 = 7;

#[test]
fn the_servers_of_d0164e9_and_their_backup_open_whole() {
    let repack = "mkdir open; tar -xmf cluster.keys -C open; tar -czf copy.keys open";
    assert_opens_whole("d0164e9", repack);
}

#[test]
fn the_servers_of_26661ad_and_their_backup_open_whole() {
    assert_opens_whole("26661ad", r"sed 's/$/\r/' cluster.keys >copy.keys");
}

#[test]
fn the_servers_of_db4257b_and_their_backup_open_whole() {
    assert_opens_whole("db4257b", r"sed 's/$/\r/' cluster.keys >copy.keys");
}

/// `copy_keys` saves the keys again, as a person might, in the file `copy.keys`.
pub(super) fn assert_opens_whole(release: &str, copy_keys: &str) {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = stored_machines(&format!("data-{release}.tar.zst"));
    let run = |text: &str| script(&folder, text).run().done();

    let servers = upgrade_servers(&folder);
    let mut read = read_state(&folder, "servers");
    run("difato client install --dir app client.bundle");
    read += &run(r#"echo "client with a bundle: $(difato get --dir app --space vault password)""#);
    drop(servers.map(stop));

    run(copy_keys);
    run("difato backup --check monday.backup --keys copy.keys");
    // The keys of the spaces must come back from the saved keys.
    fs::remove_dir_all(folder.dir.join("keys/spaces")).unwrap();
    let servers = restore_servers(&folder, "--keys cluster.keys");
    read += &read_state(&folder, "restored");
    drop(servers.map(stop));
    assert_eq!(read, expected(release));
}

#[test]
fn the_folders_of_d0164e9_gain_a_copy_of_their_first_settings() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = stored_machines("data-d0164e9.tar.zst");
    let run = |text: &str| script(&folder, text).run().done();
    run("mkdir app; tar -xf client.bundle -C app");
    for _ in ["with the comments", "without them"] {
        let mut servers = start_servers(&folder, "s");
        servers.iter_mut().for_each(|server| await_line(server, "now active"));
        finish_upgrade(&folder, "c");
        run("difato get --dir app --space vault password; difato status --dir c || true");
        drop(servers.map(stop));
        for dir in ["c", "app", "s0", "s1", "s2"] {
            assert!(run(&format!("cat {dir}/first-settings")).contains(" capacity=209715200 "));
            crate::lost_lines::rewrite(&folder.beside().join(dir).join("cluster.toml"));
        }
    }
}

/// Returns a section of the expected text, as far as the operator's folder can read it.
pub(super) fn read_state(folder: &Folder, title: &str) -> String {
    let commands = r#"difato get --dir c --client 1 --all
        echo "vault: $(difato get --dir c --client 1 --space vault password)"
        difato get --dir c --client 1 --space plain filler | cksum"#;
    let mut read = format!("== {title}\n{}", script(folder, commands).run().done());

    let serve = r#"exec "$0" etcd --dir c --client 5 --listen 127.0.0.1:0"#;
    let mut front_end = script(folder, serve).spawn();
    until("the front end serves", || {
        assert!(!front_end.has_ended(), "{}", front_end.stderr());
        front_end.stdout().contains('\n')
    });
    let said = front_end.stdout();
    let address = said.trim().rsplit('/').next().unwrap();
    let app = User::log_in(address, "app", "second");
    let root = User::log_in(address, "root", "first");

    // As `etcdctl get --prefix` prints them.
    let mut items = String::new();
    for item in app.range("/app/item/", "/app/item0", 0)["kvs"].as_array().unwrap() {
        items += &format!("{}\n{}\n", text(&item["key"]), text(&item["value"]));
    }
    fs::write(folder.beside().join("items"), items).unwrap();
    read += &script(folder, "cksum <items").run().done();
    read += &format!("leased: {}\n", app.value("/app/leased", 0));
    read += &format!("root reads: {}\n", root.value("/other", 0));
    assert_eq!(app.range("/other", "", 0)["code"], PERMISSION_DENIED);
    // A restored cluster has no history.
    if title != "restored" {
        read += &format!("history: {}\n", app.value("/app/changed", 11));
    }
    read
}

/// A user of the etcd API who has logged in.
struct User<'a> {
    address: &'a str,
    header: String,
}

impl<'a> User<'a> {
    fn log_in(address: &'a str, name: &str, password: &str) -> User<'a> {
        let request = json!({ "name": name, "password": password });
        let answer = post(address, "auth/authenticate", "", &request);
        let token = answer["token"].as_str().unwrap_or_else(|| panic!("{answer}"));
        User { address, header: format!("Authorization: {token}\r\n") }
    }

    /// Revision 0 is the newest.
    fn range(&self, key: &str, end: &str, revision: u64) -> Value {
        let request = json!({
            "key": STANDARD.encode(key),
            "range_end": STANDARD.encode(end),
            "revision": revision,
        });
        post(self.address, "kv/range", &self.header, &request)
    }

    /// It is empty if there is no such key.
    fn value(&self, key: &str, revision: u64) -> String {
        let answer = self.range(key, "", revision);
        assert!(answer["error"].is_null(), "{answer}");
        text(&answer["kvs"][0]["value"])
    }
}

fn post(address: &str, method: &str, headers: &str, request: &Value) -> Value {
    let exchange = Exchange::open(address, &format!("POST /v3/{method}"), headers);
    exchange.last(&request.to_string()).next()
}

fn text(base64: &Value) -> String {
    String::from_utf8(STANDARD.decode(base64.as_str().unwrap_or_default()).unwrap()).unwrap()
}
