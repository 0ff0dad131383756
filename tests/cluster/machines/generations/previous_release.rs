//! Tests this release's commands on what release 0.7.0 has set up, while its hosts and client
//! machines still run it, and the other way round. `DIFATO_PREVIOUS` names the older command.

use super::Fleet;
use crate::DIFATO;

#[test]
#[ignore = "needs the command of an earlier release: see .ci/previous-release"]
fn f10_older_hosts_and_machines_are_checked_and_get_new_keys() {
    let old = std::env::var("DIFATO_PREVIOUS").expect("DIFATO_PREVIOUS names that command");
    let fleet = Fleet::new();
    fleet.run(&format!("ln -sf {old} bin/difato"));
    fleet.init("--machines $M0,$M1,$M2 --encrypted");
    fleet.change("");
    fleet.run(
        "difato client setup --dir c a; difato client setup --dir c b; ssh a difato put k v
           difato cluster save-keys --dir c cluster.keys",
    );

    let is_tried = |command: &str| {
        let said = fleet.ends_with(&format!("{DIFATO} {command} --dir c"), 0, "on all 3 hosts");
        assert!(said.ends_with("the login on b can read the spaces default, etcd\n"), "{said}");
    };
    // That release noted no exports, and its hosts keep no notes.
    fleet.ends_with(&format!("{DIFATO} client revoke 4 --dir c"), 1, "exported clients 0-3");
    fleet.run(&format!("{DIFATO} client not-exported 0-3 --dir c"));
    is_tried("client revoke 4");
    fleet.ends_with("ssh a difato get k", 2, "revoked");

    fleet.run("sed -i 's/^client_rate = 0/client_rate = 1000/' $M1/cluster.toml");
    let replace = "cluster replace-keys --keys cluster.keys --yes";
    fleet.ends_with(&format!("{DIFATO} {replace} --dir c"), 2, "`client_rate = 1000`, where");
    fleet.run("sed -i 's/^client_rate = 1000/client_rate = 0/' $M1/cluster.toml");
    is_tried(replace);
    // That release can still use the folder.
    fleet.run("difato client add --dir c --ssh");
    fleet.works("b");
}

#[test]
#[ignore = "needs the command of an earlier release: see .ci/previous-release"]
fn offers_plans_and_bundles_pass_between_the_releases_in_both_directions() {
    let old = std::env::var("DIFATO_PREVIOUS").expect("DIFATO_PREVIOUS names that command");
    for (operator, hosts) in [(DIFATO, old.as_str()), (old.as_str(), DIFATO)] {
        let fleet = Fleet::new();
        fleet.run(&format!(
            "ln -sf {hosts} bin/difato
             {operator} cluster init c --clients 4 $WALL --machines $M0,$M1,$M2 --application log
             for id in 0 1 2; do
                 machine=M$id
                 {operator} server export --dir c --id $id | difato server install - --dir ${{!machine}}
                 touch ${{!machine}}.enabled
             done
             {operator} client export --dir c --id 1 | difato client install - --dir app"
        ));
        fleet.await_all();
        fleet.run("difato send --dir app --client 1 hello");
        let said = fleet
            .try_run(&format!("{operator} cluster change --dir c --yes --machines $M0,$M1,$M3"));
        assert!(said.code == Some(0) && !said.stderr.contains("earlier release"), "{said}");
        fleet.await_marks("c");
        // The keys are not saved, so this release exits with 1. The restore shows the result.
        fleet.try_run(&format!("{operator} backup --dir c --ssh monday"));
        fleet.stop("$M0 $M1 $M3");
        fleet.run(&format!(
            "{operator} cluster restore monday --dir c --yes --machines $M0,$M1,$M4"
        ));
        fleet.await_marks("c");
        let first = fleet.run("difato listen --dir c --client 2 --from 1 --count 1");
        assert!(first.contains("hello"), "{first}");
    }
}
