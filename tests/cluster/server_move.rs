//! Tests `difato server move`.

use std::fs;

use testing::processes::clients::{Caller, Traffic};
use testing::processes::command::CommandOutput;
use testing::processes::{Builder, Folder, Role, path, until};

use crate::backup::assert_refused;
use crate::{DIFATO, difato};

fn move_first(folder: &Folder, args: &[&str]) -> CommandOutput {
    let command = difato(["server", "move", "--dir", path(&folder.dir), "--id", "0"]);
    command.args(args.iter().copied()).run()
}

#[test]
fn the_others_keep_ordering_and_follow_without_a_restart() {
    let mut cluster = Builder::new(DIFATO).start();
    let mut traffic = Traffic::start(&cluster, 0, 1);
    // All other hosts dial host 0.
    let unused = Builder::new(DIFATO).init().description().servers[0];
    let [trusted, payload] = [unused.trusted, unused.payload].map(|address| address.to_string());
    move_first(&cluster.folder, &["--trusted", &trusted, "--payload", &payload]).done();
    for role in [Role::Guest, Role::Host] {
        cluster.stop(role, 0);
        traffic.await_more(20);
    }
    let last = traffic.finish().last();
    cluster.start(Role::Host, 0);
    cluster.start(Role::Guest, 0);
    cluster.await_delivered(0, last);
    until("guest 1 follows", || cluster.folder.log("guest-replica-1").contains(&payload));
    cluster.kill(Role::Host, 2);
    assert_eq!(Caller::new(&cluster.folder, 1).invoke("needs server 0").order.0, last + 1);
}

#[test]
fn only_the_address_changes_and_bad_ones_change_nothing() {
    let folder = Builder::new(DIFATO).init();
    let (file, servers) = (folder.paths().cluster_toml(), folder.description().servers);
    let old = format!("\"{}\"", servers[0].payload);
    let text = fs::read_to_string(&file).unwrap().replace(&old, &format!("{old}  # Zürich"));
    // What Windows adds is accepted, but not written back.
    fs::write(&file, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
    let taken = servers[1].trusted.to_string();
    for (address, why) in [(&*taken, "twice"), ("127.0.0.1:0", "port"), ("0.0.0.0:7", "machine")] {
        assert_refused(&move_first(&folder, &["--trusted", address]), 2, why);
    }
    for restart in [r#"["guest-replica"]"#, "[]"] {
        let result = move_first(&folder, &["--payload", "LocalHost:7000", "--json"]).done();
        assert!(result.contains(restart), "{result}");
        assert_eq!(fs::read_to_string(&file).unwrap(), text.replace(&old, "\"localhost:7000\""));
    }
}
