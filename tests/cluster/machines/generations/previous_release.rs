//! Tests the commands that change access on what release 0.6.0 has set up, and while its hosts and
//! client machines still run it. `DIFATO_PREVIOUS` names the older command.

use super::Fleet;
use crate::DIFATO;

#[test]
#[ignore = "needs the command of an earlier release: see .ci/previous-release"]
fn f10_older_hosts_and_machines_are_checked_and_their_bad_entry_is_removed() {
    let old = std::env::var("DIFATO_PREVIOUS").expect("DIFATO_PREVIOUS names that command");
    let fleet = Fleet::new();
    fleet.run(&format!("ln -sf {old} bin/difato"));
    fleet.init("--machines $M0,$M1,$M2 --encrypted");
    fleet.change("");
    fleet.run(
        r#"difato client setup --dir c a; difato client setup --dir c b; ssh a difato put k v
           printf '[[machine]]\nname = "ghost"\nclient = 9\nuser = true\n' >>c/machines.toml
           difato client apply --dir c --ssh; grep -q ghost $M0/catalog.json
           difato cluster save-keys --dir c cluster.keys"#,
    );

    let is_tried = |command: &str| {
        let said = fleet.ends_with(&format!("{DIFATO} {command} --dir c"), 0, "on all 3 hosts");
        assert!(said.ends_with("the login on b can read the spaces default, etcd\n"), "{said}");
    };
    is_tried("client revoke 4");
    fleet.ends_with("ssh a difato get k", 2, "revoked");

    fleet.run("sed -i 's/^client_rate = 0/client_rate = 1000/' $M1/cluster.toml");
    let replace = "cluster replace-keys --keys cluster.keys --yes";
    fleet.ends_with(&format!("{DIFATO} {replace} --dir c"), 2, "`client_rate = 1000`, where");
    fleet.run("sed -i 's/^client_rate = 1000/client_rate = 0/' $M1/cluster.toml");
    is_tried(replace);
    fleet.run("test ! -e ghost.home; ! grep ghost c/machines.toml $M0/catalog.json");
    // That release can still use the folder.
    fleet.run("difato client add --dir c --ssh");
    fleet.works("b");
}
