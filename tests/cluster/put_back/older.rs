//! Snapshots beside hosts that do not compare histories. `DIFATO_PREVIOUS` names their command.

use std::fs;

use shared_registers::ids::ServerId;
use testing::processes::Builder;

use super::{Servers, await_verdict, one_is_put_back};
use crate::DIFATO;
use crate::server_run::await_line;

fn beside_two_older_servers(first: Option<&str>) -> Servers {
    let old = std::env::var("DIFATO_PREVIOUS").unwrap();
    Servers::of(Builder::new(DIFATO).level_0(), [first.unwrap_or(&old), &old, &old])
}

#[test]
#[ignore = "needs the command of 0.4.0 or 0.5.0: see .ci/released"]
fn status_notices_two_histories_that_older_hosts_have_joined() {
    let mut servers = one_is_put_back(beside_two_older_servers(None), [0, 2, 1]);
    await_verdict(&servers.folder, 0, |verdict| verdict.contains("server 1 stays behind"));
    servers.stop(&[2]);
    await_verdict(&servers.folder, 1, |verdict| verdict.contains("fewer than 2 servers agree"));
}

#[test]
#[ignore = "needs the command of 0.4.0 or 0.5.0: see .ci/released"]
fn beside_older_hosts_an_outdated_one_recovers_or_stays_down_until_its_files_are_moved() {
    let mut servers = one_is_put_back(beside_two_older_servers(Some(DIFATO)), [1, 2, 0]);
    servers.await_healthy();
    servers.copy(0);
    servers.put_on_all("second");
    servers.stop(&[0]);
    servers.put_back_without_reboot(0);
    servers.spawn(0);
    await_line(servers.server(0), "so it is an outdated copy; move that folder aside");
    servers.running[0].take().unwrap().kill_with_children();
    // No peer tells it this time.
    servers.stop(&[1, 2]);
    let said = servers.folder.command("host-agent", &["--id", "0"]);
    assert!(said.code == Some(2) && said.stderr.contains("move that folder aside"), "{said}");
    fs::rename(servers.folder.paths().registers(ServerId(0)), servers.copy_of(0)).unwrap();
    (0..3).for_each(|id| servers.start(id));
    servers.await_healthy();
    assert!(servers.has("lost") && servers.has("second"));
}
