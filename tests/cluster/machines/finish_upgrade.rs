//! Tests `difato cluster finish-upgrade` over ssh.

use testing::processes::permit::Permit;
use testing::processes::until;

use super::Site;
use super::operating::with_restarts;
use crate::members::fails;

const FINISH: &str = "exec difato cluster finish-upgrade --dir c";
/// Makes a folder as 937869b did.
const OLD_FOLDER: &str = r#"
    difato cluster init c --machines $M0,$M1,$M2 --clients 4 --fixed-keys --older-servers
    sed -Ei 's/^(cluster_id = ")(.{32}).{32}/\1\2\2/; s/^(max_payload_bytes =).*/\1 2097152/' \
        c/cluster.toml
    rm c/server.toml c/.had-*
"#;

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn one_command_takes_all_switches_and_ends_fixed_keys_only_if_told() {
    let (_permit, site) = (Permit::wait(), Site::new());
    site.run(OLD_FOLDER).done();
    site.install("c").done();
    let mut servers = Vec::from_iter(site.start_all("c").into_iter().map(Some));
    let mut run = |command: &str| with_restarts(&site, command, &mut servers, None);
    let status = || site.run("difato status --dir c").done();
    site.run("difato client export --dir c --id 1 --to app; ssh app difato put k v").done();
    site.run(r"printf '!<arch>\ndebian-binary\ndifato' >new.deb").done();
    let command = FINISH.trim_start_matches("exec ");
    assert!(run("exec difato server upgrade --dir c new.deb").done().contains(command));
    // The warning about fixed keys names the same command with a further flag.
    let named = &format!("`{command}`");
    assert!(status().contains(named));

    let asked = run(FINISH);
    assert!(asked.stdout.contains("restart server 2") && asked.stderr.contains("--yes"), "{asked}");
    site.run("grep -q 2097152 c/cluster.toml; test ! -e $M0/server.toml").done();
    let partly = run(&format!("touch $M2.down; {FINISH} --yes"));
    assert!(partly.stdout.contains("sudo difato server complete-settings"), "{partly}");
    fails(partly, "unfinished");
    assert!(status().contains(named));

    // Only the last server is left.
    let finish = site.script(&format!("rm $M2.down; {FINISH} --yes --capacity 100MiB")).spawn();
    let request = site.file(&format!("{}.restart", site.machines[2]));
    until("it restarts the server", || request.exists());
    super::stop(servers[2].take().unwrap());
    servers[2] = Some(site.start(2));
    std::fs::remove_file(request).unwrap();
    assert!(finish.wait().done().contains("--expire-keys"));
    until("all know the capacity", || status().contains("capacity 100MiB"));
    let said = status();
    assert!(said.matches("sandbox (claimed)").count() == 3 && !said.contains(named), "{said}");
    site.run("ls $M0/registers/0/tags $M2/registers/2/tags; ! grep ^guest_keys c/cluster.toml")
        .done();
    site.run("ssh app difato lock job -- difato put k w --fenced").done();
    assert!(!site.run(FINISH).done().contains("Plan"));

    let expire = format!("{FINISH} --yes --expire-keys");
    fails(site.run(&expire), "because client 1 last connected with fixed keys");
    site.run("ssh app difato keys prepare; ssh app difato get k").done();
    with_restarts(&site, &expire, &mut servers, None).done();
    assert!(!status().contains("fixed keys are"));
    assert_eq!(site.run("ssh app difato get k").done(), "w\n");
}
