//! Key files that are missing, wrong, damaged or outdated, and files as people save them.

use std::fs;

use serde_json::Value;
use testing::processes::until;

use super::{PASSWORD, User, builder, servers_have_seen};
use crate::monitoring::Web;

const FIX: &str = "difato client export";

/// Each command fails with one sentence, and prints no value.
#[track_caller]
fn is_blocked(user: &User, space: &str, cause: &str) {
    let put = format!("put k {PASSWORD}");
    let others = ["get k", "get --all --json", "take -n k", "watch k --initial", "lease grant 60"];
    for line in others.into_iter().chain([&put[..], "lock l -- true"]) {
        let said = user.command(line).env("DIFATO_SPACE", space).run();
        super::assert_sentence(&said, &[&format!("the space \"{space}\""), cause, FIX]);
    }
}

#[test]
fn a_bad_key_file_gets_one_sentence_and_sends_no_value() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    operator.ok("put k stored");
    operator.open_etcd();
    let app = operator.export_to("app", "--id 3");
    let (file, key) = (app.key_file("default"), app.key_text("default"));
    let good = fs::read_to_string(&file).unwrap();
    let foreign = builder().init();
    let other_digit = if key.starts_with('0') { "1" } else { "0" };
    for (text, cause) in [
        (String::new(), "is damaged"),
        (good[..good.len() - 9].to_owned(), "is damaged"),
        (good.replace(&key, &format!("{other_digit}{}", &key[1..])), "is damaged"),
        (good.replace("\"default\"", "\"etcd\""), "is damaged"),
        (good[..good.find("key = ").unwrap()].to_owned(), "lacks its key"),
        (fs::read_to_string(app.key_file("etcd")).unwrap(), "the key of the space \"etcd\""),
        (fs::read_to_string(foreign.dir.join("keys/spaces/default.key")).unwrap(), "another key"),
    ] {
        fs::write(&file, text).unwrap();
        is_blocked(&app, "default", cause);
    }

    let utf_16 = [0xfeff].into_iter().chain(good.encode_utf16()).flat_map(u16::to_le_bytes);
    fs::write(&file, utf_16.collect::<Vec<u8>>()).unwrap();
    is_blocked(&app, "default", "`difato migrate`");
    app.ok("migrate");
    assert_eq!(app.ok("get k"), "stored");

    let as_saved = [
        format!("\u{feff}{good}"),
        good.replace('\n', "\r\n"),
        good.trim_end().to_owned(),
        good.replace(&key, &key.to_uppercase()),
        format!("\n{}\n", good.replace('\n', " \t\n  ")),
    ];
    for text in as_saved {
        fs::write(&file, text).unwrap();
        assert_eq!(app.ok("get k"), "stored");
    }

    operator.ok("space encrypt default --client 0");
    is_blocked(&app, "default", "outdated");
    fs::remove_file(&file).unwrap();
    is_blocked(&app, "default", "is missing");
    assert!(!servers_have_seen(&cluster, PASSWORD));

    // Only the servers can tell this client that the space is encrypted.
    operator.ok("space create later --users all --client 0");
    operator.ok("put k stored --space later");
    is_blocked(&app, "later", "is missing");
    let listed = app.ok("space list --json");
    assert_eq!(listed.matches(r#""encrypted":true"#).count(), 3, "{listed}");

    // The advice works, also over a damaged file.
    fs::write(&file, "damaged").unwrap();
    operator.export_to("app", "--id 3");
    assert_eq!([app.ok("get k"), app.ok("get k --space later")], ["stored"; 2]);
}

#[test]
fn status_names_a_damaged_key_and_the_saved_keys_bring_it_back() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    operator.ok("put k stored");
    operator.script("difato cluster save-keys cluster.keys").done();
    fs::write(operator.key_file("default"), "damaged").unwrap();
    let said = operator.ok("status");
    assert!(said.contains("default.key is damaged") && said.contains("restore-keys"), "{said}");
    operator.script("difato cluster restore-keys cluster.keys").done();
    assert_eq!(operator.ok("get k"), "stored");
    assert!(!operator.ok("status").contains("default.key"));
}

#[test]
fn the_dashboard_shows_the_spaces_whose_keys_it_has_and_names_the_others() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    operator.ok("space create later --users all --client 0");
    let _holders = ["default", "later"].map(|space| {
        let line = format!("lock --ttl 1h --space {space} --value in-{space} l -- sleep 600");
        operator.command(&line).spawn()
    });
    until("both hold their locks", || {
        let has_lock = |space| operator.ok(&format!("get --all --count --space {space}")) == "1";
        ["default", "later"].into_iter().all(has_lock)
    });
    let (file, aside) = (operator.key_file("later"), operator.dir.with_file_name("aside"));
    fs::rename(&file, &aside).unwrap();
    let dashboard = Web::with_flags(&cluster.folder, "dashboard", &["--client", "9"]);
    dashboard.await_answer("/api/service", 200, "in-default");
    let view: Value = serde_json::from_str(&dashboard.get("/api/service").1).unwrap();
    let later = view["spaces"].as_array().unwrap().iter().find(|it| it["name"] == "later").unwrap();
    assert!(later["entries"] == 1 && later["locks"].is_null(), "{view}");
    assert!(later["problem"].as_str().unwrap().contains(FIX), "{view}");
    fs::rename(&aside, &file).unwrap();
    dashboard.await_answer("/api/service", 200, "in-later");
}
