//! Tests folders whose files have lost comments or lines (R10, U11).

use std::fs;
use std::path::Path;

use shared_registers::cluster::{Cluster, Durability, Paths, ServerSettings};
use shared_registers::crypto::Digest;
use testing::processes::command::{CommandLine, CommandOutput};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, Role, path};

use crate::DIFATO;
use crate::backup::{back_up, restore};
use crate::power::reboot;
use crate::up::{interrupt, up};

/// No search finds this capacity, so only the copy has it.
const ODD_CAPACITY: &str = "123456789";

fn service() -> Builder {
    Builder::new(DIFATO).application("coordination")
}

/// Reads and writes a file as a tool for TOML does.
pub(crate) fn rewrite(file: &Path) {
    let table: toml::Table = fs::read_to_string(file).unwrap().parse().unwrap();
    fs::write(file, table.to_string()).unwrap();
}

/// Runs a script beside the cluster's folder `c`.
fn script(folder: &Folder, text: &str) -> CommandOutput {
    let text = format!(r#"cd "$1"; difato() {{ "$0" "$@"; }}; {text}"#);
    CommandLine::new("sh", ["-ec", &text, DIFATO, path(folder.beside())]).run()
}

#[track_caller]
fn refuses(folder: &Folder, text: &str, cause: &str) -> String {
    let said = script(folder, text);
    assert!(said.code == Some(2) && said.stderr.contains(cause), "{said}");
    said.stderr
}

#[test]
fn without_comments_guests_start_and_backups_and_bundles_are_whole() {
    let _permit = Permit::wait();
    let folder = service().encrypted().capacity(ODD_CAPACITY).init();
    let running = up(&folder);
    folder.command("put", &["k", "v"]).done();
    rewrite(&folder.paths().cluster_toml());
    rewrite(&folder.paths().server_toml());
    let (backup, _) = back_up(&folder, "backup");
    interrupt(running);

    let running = up(&folder);
    assert_eq!(folder.command("get", &["k"]).done(), "v\n");
    let status = folder.command("status", &[]).stdout;
    assert!(status.contains("put it back: # first-settings: level="), "{status}");
    interrupt(running);
    for (party, flags) in [("client", "--spaces default"), ("server", "")] {
        let steps = format!(
            "difato {party} export --dir c --id 1 {flags} | difato {party} install - --dir {party}
             grep '^# first-settings:' {party}/cluster.toml
             cmp c/first-settings {party}/first-settings"
        );
        script(&folder, &steps).done();
    }

    restore(&folder, &[&backup]);
    script(&folder, "cp client/keys/spaces/* c/keys/spaces").done();
    rewrite(&folder.paths().cluster_toml());
    let running = up(&folder);
    assert_eq!(folder.command("get", &["k"]).done(), "v\n");
    interrupt(running);
}

/// No server runs, so a request that was sent would get no answer.
#[test]
fn a_client_without_the_comment_and_the_key_sends_nothing() {
    let folder = service().encrypted().init();
    script(&folder, "rm -r c/keys/spaces; sed -i s/=true/=false/ c/cluster.toml").done();
    let put = "difato put --dir c k v";
    refuses(&folder, put, "it is encrypted, and its key file");
    rewrite(&folder.paths().cluster_toml());
    refuses(&folder, put, "it is encrypted, and its key file");
    fs::remove_file(folder.dir.join("first-settings")).unwrap();
    refuses(&folder, put, "does not say whether it is encrypted");
}

#[test]
fn a_folder_that_has_lost_both_places_gets_the_settings_from_the_id() {
    let _permit = Permit::wait();
    for builder in [service(), service().encrypted()] {
        let folder = builder.init();
        script(&folder, "mv c/first-settings .; sed -i '/^#/d' c/cluster.toml").done();
        let running = up(&folder);
        script(&folder, "cmp first-settings c/first-settings; rm c/first-settings").done();
        folder.command("put", &["k", "v"]).done();
        interrupt(running);
    }
}

#[test]
fn two_servers_whose_file_names_only_the_wall_go_on_after_a_blackout() {
    let mut cluster = service().start();
    cluster.kill_all();
    script(&cluster.folder, r#"echo 'wall = "sandbox"' >c/server.toml"#).done();
    let settings = ServerSettings::load(&cluster.folder.paths()).unwrap();
    assert!(settings.always_sync_first && settings.record_tags);
    let mut cluster = cluster.serving();
    cluster.folder.command("put", &["k", "v"]).done();
    cluster.kill_all();
    for id in [1, 2] {
        reboot(&cluster, id);
        cluster.start(Role::Host, id);
        cluster.start(Role::Guest, id);
    }
    assert_eq!(cluster.folder.command("get", &["k"]).done(), "v\n");
}

#[test]
fn only_an_explicit_value_weakens_a_server_and_its_bundle() {
    let folder = Builder::new(DIFATO).init();
    let first = ServerSettings::load(&folder.paths()).unwrap();
    let installed = |edit: &str| {
        let install = "difato server export --dir c --id 0 | difato server install - --dir host";
        script(&folder, &format!("{edit}; rm -rf host/*; {install}")).done();
        ServerSettings::load(&Paths::new(folder.beside().join("host"))).unwrap()
    };
    for edit in ["rm c/server.toml", "touch c/server.toml"] {
        assert_eq!(installed(edit), first, "{edit}");
    }
    let quick = installed("echo always_sync_first = false >c/server.toml");
    assert!(!quick.always_sync_first && quick.record_tags);
}

#[test]
fn no_server_starts_without_a_line_that_all_must_share() {
    let folder = service().init();
    script(&folder, "cp c/cluster.toml whole").done();
    for key in ["change_cap_ms", "durability"] {
        script(&folder, &format!("grep -v ^{key} whole >c/cluster.toml")).done();
        for command in ["host-agent --id 0 --dir", "server run --id 0 --dir", "cluster up"] {
            refuses(&folder, &format!("difato {command} c"), &format!("the line `{key}` under"));
        }
    }
}

#[test]
fn a_lost_file_of_the_client_list_revives_no_key() {
    let folder = service().init();
    script(&folder, "difato client revoke 2 --dir c; rm c/clients.toml c/keys/host-0.clients")
        .done();
    refuses(&folder, "difato get --dir c k", "clients.toml is missing");
    refuses(&folder, "difato client export --dir c --id 2 >bundle", "clients.toml is missing");
    let said = refuses(&folder, "difato host-agent --dir c --id 0", "host-0.clients is missing");
    script(&folder, said.split('`').nth(1).unwrap()).done();
    script(&folder, "ls c/clients.toml c/keys/host-0.clients").done();
}

#[test]
fn an_offer_without_its_comments_is_refused_and_a_whole_one_gives_a_plan_with_the_capacity() {
    let folder = service().f(0).init();
    let server = folder.description().servers[0];
    let addresses = format!("--trusted {} --payload {}", server.trusted, server.payload);
    script(&folder, &format!("difato server prepare --dir h {addresses} >whole; cp whole cut"))
        .done();
    rewrite(&folder.beside().join("cut"));
    refuses(&folder, "difato cluster plan --dir c cut", "has lost its comment lines");
    rewrite(&folder.paths().cluster_toml());
    script(&folder, "difato cluster plan --dir c whole").done();
    rewrite(&folder.dir.join("plan.toml"));
    script(&folder, "difato server switch --dir h c/plan.toml; grep '^# first-s' h/cluster.toml")
        .done();
}

/// The same backup with its header and its `cluster.toml` as `edit` leaves them.
fn edited(backup: &[u8], edit: impl Fn(&str) -> String) -> Vec<u8> {
    let (name, mut rest) = backup.split_at(b"difato backup 2\n".len());
    let mut old = name.to_vec();
    let mut digest = Digest::of(&[b"2\n"]);
    while let Some((length, after)) = rest.split_first_chunk() {
        let (section, after) = after.split_at(u64::from_le_bytes(*length) as usize);
        let section = str::from_utf8(section).map_or(section.to_vec(), |text| edit(text).into());
        digest = Digest::of(&[&digest.0, &section]);
        old.extend((section.len() as u64).to_le_bytes());
        old.extend(section);
        old.extend(digest.0);
        rest = &after[digest.0.len()..];
    }
    old
}

#[test]
fn a_backup_restores_with_a_weak_setting_only_if_that_was_certainly_chosen() {
    let cluster = service().capacity(ODD_CAPACITY).start();
    let folder = &cluster.folder;
    script(folder, "echo always_sync_first = false >c/server.toml; difato backup --dir c new")
        .done();
    let new = fs::read(folder.beside().join("new")).unwrap();
    // Release 0.4 wrote a shorter header, and saved a cluster.toml that had lost lines.
    let old = edited(&new, |text| {
        let text = text.replace(r#","knows_lost_lines":true"#, "");
        text.replace("\ndurability =", "\n#").replace("\nchange_cap_ms =", "\n#")
    });
    fs::write(folder.beside().join("old"), old).unwrap();
    for (name, syncs_first) in [("new", false), ("old", true)] {
        script(folder, &format!("difato restore {name} --dir from-{name}")).done();
        let paths = Paths::new(folder.beside().join(format!("from-{name}")));
        assert_eq!(ServerSettings::load(&paths).unwrap().always_sync_first, syncs_first, "{name}");
        let Cluster { limits, timing, .. } = Cluster::load(&paths).unwrap();
        assert_eq!((limits.durability, timing.change_cap_ms), (Durability::Disk, 600), "{name}");
    }
}
