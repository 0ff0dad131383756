//! Running clusters: the first start, clients, backups and upgrades from the operator's machine.

use std::fs;

use serde_json::Value;
use testing::processes::command::{CommandOutput, Running};
use testing::processes::permit::Permit;
use testing::processes::until;

use super::{Site, stop};
use crate::backup::assert_refused;

#[test]
fn the_clients_of_exported_servers_change_over_ssh() {
    let (_permit, site) = (Permit::wait(), Site::new());
    let printed = site.init().replace("MACHINE", "app");
    site.install("c").done();
    let is_command = |line: &&str| line.contains(" --to ") || line.contains(" save-keys ");
    site.run(&Vec::from_iter(printed.lines().filter(is_command)).join("\n")).done();
    assert!(!site.file("c/keys/host-0.key").exists(), "{printed}");
    let _servers = site.start_all("c");
    assert_eq!(site.run("ssh app difato lock nightly -- echo held").done(), "held\n");
    let lease = "ssh app difato lease grant 1m";
    site.run(lease).done();
    assert_refused(&site.run(&format!("{lease} --dir none")), 2, "no cluster.toml in none");
    assert_refused(&site.run(&format!("DIFATO_DIR=none {lease}")), 2, "no cluster.toml in none");

    let added = site.run("touch $M0.down; difato client add --dir c --ssh");
    assert!(added.code == Some(1) && added.stdout.starts_with("4 "), "{added}");
    assert!(
        added.stderr.contains("server 0 (127.") && added.stderr.contains("no route"),
        "{added}"
    );
    let with_sudo = site.read("sudo.log");
    assert!(with_sudo.contains(&site.machines[2]), "{with_sudo}");
    assert!(!with_sudo.contains(&site.machines[1]), "root needs no sudo");
    let advice = added.stderr.rsplit('`').nth(1).unwrap();
    let applied = site.run(&format!("rm $M0.down; {advice} --json")).done();
    let applied: Value = serde_json::from_str(&applied).unwrap();
    assert_eq!(applied["hosts"].as_array().unwrap().len(), 3);
    site.run("difato client export --dir c --id 4 | ssh new difato client install -").done();
    site.run("ssh new difato put greeting hello").done();

    site.run("difato client revoke 1 --dir c --ssh; difato client rotate 4 --dir c --ssh").done();
    site.run("for m in $M0 $M1 $M2; do cmp c/keys/clients.key $m/keys/clients.key; done").done();
    for machine in ["app", "new"] {
        let get = format!("ssh {machine} difato get greeting");
        until("the old key is refused", || site.run(&get).code == Some(2));
    }
    site.run("difato client export --dir c --id 4 | ssh new difato client install -").done();
    assert_eq!(site.run("ssh new difato get greeting").done(), "hello\n");
}

#[test]
fn failed_exports_a_backup_over_ssh_and_its_restore_lose_nothing() {
    let (_permit, site) = (Permit::wait(), Site::new());
    site.init();
    site.run("for id in 0 1 2; do difato server export --dir c --id $id >/dev/null; done").done();
    let again = site.install("c");
    assert!(again.stderr.contains("waits until all of them run"), "{again}");
    let mut servers = site.start_all("c");
    assert!(!site.run("difato status --dir c").done().contains("lost data"));
    site.run("difato put greeting hello --dir c; mkdir kept; mv c/keys/{host,guest}-* kept").done();

    let backup = site.run("touch $M0.down; difato backup --dir c --ssh monday");
    assert!(backup.stderr.contains("skipped server 0"), "{backup}");
    assert!(backup.code == Some(1) && backup.stderr.contains("were never saved"), "{backup}");
    let none = site.run("touch $M1.down $M2.down; difato backup --dir c --ssh never");
    assert_refused(&none, 1, "server 2 (127.");
    assert!(!site.file("never").exists());
    servers.drain(..).for_each(stop);

    let restored = site.run("rm *.down; difato restore monday --dir new --keys c").done();
    assert!(
        restored.contains("The new folder lacks host-0.key, guest-0.key, host-1.key"),
        "{restored}"
    );
    site.run("cp kept/* new/keys").done();
    site.run("for id in 0 1; do difato server export --dir new --id $id >/dev/null; done").done();
    assert!(site.install("new").stderr.contains("another cluster"));
    // The first bundles of servers 0 and 1 are used up. Only server 2 gets the records.
    site.run("rm -r $M0 $M1 $M2").done();
    site.install("new").done();
    site.run("[ ! -e $M0/registers ] && [ ! -e $M1/registers ] && [ -e $M2/registers/2/read ]")
        .done();
    let _servers = site.start_all("new");
    assert_eq!(site.run("difato get greeting --dir new").done(), "hello\n");
}

/// Runs an upgrade, and restarts the servers in place of systemd. `broken` stays down.
fn upgrade(site: &Site, servers: &mut [Option<Running>], broken: Option<usize>) -> CommandOutput {
    let timeout = if broken.is_some() { "1s" } else { "1m" };
    let command =
        format!("exec difato server upgrade --dir c 'new $(one).deb' --timeout {timeout}");
    let mut upgrade = site.script(&command).spawn();
    for (id, server) in servers.iter_mut().enumerate() {
        let request = site.file(&format!("{}.restart", site.machines[id]));
        until("a restart or the end", || request.exists() || upgrade.has_ended());
        if request.exists() {
            assert!(site.all_serve("c"), "server {id} restarts too early");
            stop(server.take().unwrap());
            *server = (broken != Some(id)).then(|| site.start(id));
            fs::remove_file(request).unwrap();
        }
    }
    upgrade.wait()
}

#[test]
fn an_upgrade_restarts_one_server_at_a_time_and_stops_at_the_first_problem() {
    let (_permit, site) = (Permit::wait(), Site::new());
    site.init();
    site.install("c").done();
    let mut servers = Vec::from_iter(site.start_all("c").into_iter().map(Some));
    site.run("difato put greeting hello --dir c").done();
    for (contents, code, why) in [
        ("difato", 2, "not a Debian package"),
        ("!<arch>\ndebian-binary\ndifato-host", 1, "the package is not difato"),
    ] {
        fs::write(site.file("new $(one).deb"), contents).unwrap();
        assert_refused(&upgrade(&site, &mut servers, None), code, why);
    }
    let package = "!<arch>\ndebian-binary\ndifato";
    fs::write(site.file("new $(one).deb"), package).unwrap();
    let installed = || site.machines.clone().map(|at| site.read(&format!("{at}.deb")) == package);
    site.run("echo arm64 >$M0.architecture").done();
    assert_refused(&upgrade(&site, &mut servers, None), 1, "for amd64, but this machine is arm64");
    site.run("rm $M0.architecture; echo 'wal = 1' >>$M2/server.toml").done();
    assert_refused(&upgrade(&site, &mut servers, None), 2, "server.toml has a mistake");
    site.run("sed -i '/^wal = /d' $M2/server.toml; touch broken-package").done();
    assert_refused(&upgrade(&site, &mut servers, None), 1, "it keeps its packages");
    site.run("rm broken-package").done();
    assert_eq!(installed(), [false; 3]);
    assert_refused(&upgrade(&site, &mut servers, Some(0)), 1, "stopped at server 0");
    assert_refused(&upgrade(&site, &mut servers, None), 1, "nothing was upgraded");
    assert_eq!(installed(), [true, false, false]);

    servers[0] = Some(site.start(0));
    super::until_repaired(|| site.is_healthy("c"));
    assert_eq!(upgrade(&site, &mut servers, None).done().lines().count(), 3);
    assert_eq!(installed(), [true; 3]);
    assert_eq!(site.run("difato get greeting --dir c").done(), "hello\n");
}

#[test]
fn a_server_of_plain_processes_moves_to_a_new_folder_with_its_records() {
    let (_permit, site) = (Permit::wait(), Site::new());
    site.init();
    // Processes that are started by hand need no such files.
    site.run("rm c/server.toml").done();
    let start = |role, id| site.script(&format!("exec difato {role} --dir c --id {id}")).spawn();
    let old =
        Vec::from_iter((0..3).map(|id| ["guest-replica", "host-agent"].map(|it| start(it, id))));
    site.run("difato put greeting hello --dir c").done();
    let mut servers = Vec::new();
    for (id, processes) in old.into_iter().enumerate() {
        super::until_repaired(|| site.is_healthy("c"));
        let export = format!("difato server export --dir c --id {id}");
        assert_refused(&site.run(&export), 2, "is running");
        processes.into_iter().for_each(stop);
        let link = format!("c/snapshots/{id}.disk");
        assert_refused(
            &site.run(&format!("ln -s ../keys/operator.key {link}; {export} >/dev/null")),
            1,
            "is a link",
        );
        site.run(&format!("rm {link}; {export} >/dev/null")).done();
        let (again, read) = (site.run(&export), format!("c/registers/{id}/read"));
        assert_refused(&again, 2, &format!("run `mv {read}.exported {read}`"));
        site.run(&format!("mv {read}.exported {read}")).done();
        site.run(&format!("{export} | difato server install - --dir $M{id}")).done();
        fs::write(site.file(&site.machines[id]).join("server.toml"), "wall = \"sandbox\"").unwrap();
        assert!(!site.file(&format!("c/registers/{id}/read")).exists());
        servers.push(site.start(id));
    }
    super::until_repaired(|| site.is_healthy("c"));
    assert_eq!(site.run("difato get greeting --dir c").done(), "hello\n");
    servers.iter().for_each(|server| assert!(!server.stderr().contains("is recovering")));
}
