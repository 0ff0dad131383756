//! Tests that `status`, the metrics and the dashboard show each server's wall and limits.

use std::fs;

use serde_json::{Value, json};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, Role, path};

use crate::health::await_verdict;
use crate::monitoring::Web;
use crate::up::{interrupt, up};
use crate::{DIFATO, difato};

fn walls(dir: &str) -> Vec<Value> {
    let servers = difato(["status", "--json", "--dir", dir]).run().done();
    let servers: Vec<Value> = serde_json::from_str(&servers).unwrap();
    servers.iter().map(|server| server["wall"].clone()).collect()
}

fn await_wall_metric(folder: &Folder, labels: &str) -> Web {
    let exporter = Web::start(folder, "exporter");
    exporter.await_metric(&format!("difato_server_wall{{{labels}}}"), |value| value == 1.0);
    exporter
}

#[test]
fn a_sandbox_is_a_fact_on_its_machine_and_a_claim_elsewhere() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let settings = "wall = \"sandbox\"\nmemory = \"3GiB\"\ndisk = \"5GiB\"\n";
    fs::write(folder.paths().server_toml(), settings).unwrap();
    let running = up(&folder);
    assert_eq!(walls(path(&folder.dir)), vec![json!({"kind": "sandbox", "source": "guard"}); 3]);
    let said = folder.command("status", &[]).done();
    assert_eq!(said.matches(" sandbox (enforced) ").count(), 3, "{said}");
    assert!(said.contains(" of 5120.0 (") && !said.contains("no wall"), "{said}");
    let exporter = await_wall_metric(&folder, r#"server="2",kind="sandbox",source="guard""#);
    let limit = (5u64 << 30) as f64;
    exporter.await_metric("difato_guest_disk_limit_bytes{server=\"2\"}", |bytes| bytes == limit);
    exporter.await_metric("difato_guest_memory_bytes{server=\"2\"}", |bytes| bytes > 0.0);

    let elsewhere = folder.beside().join("operator");
    fs::create_dir_all(elsewhere.join("keys")).unwrap();
    for file in ["cluster.toml", "keys/operator.key"] {
        fs::copy(folder.dir.join(file), elsewhere.join(file)).unwrap();
    }
    assert_eq!(walls(path(&elsewhere)), vec![json!({"kind": "sandbox", "source": "guest"}); 3]);
    let said = difato(["status", "--dir", path(&elsewhere)]).run().done();
    assert_eq!(said.matches(" sandbox (claimed) ").count(), 3, "{said}");
    interrupt(running);
}

#[test]
fn servers_without_a_wall_are_named_and_change_no_verdict() {
    let mut cluster = Builder::new(DIFATO).start();
    let said = await_verdict(&cluster.folder, "this cluster orders requests").done();
    assert!(said.contains("\nservers 0, 1, 2 have no wall: "), "{said}");
    assert!(!said.lines().last().unwrap().contains("wall"), "{said}");
    await_wall_metric(&cluster.folder, r#"server="0",kind="none",source="guest""#);

    cluster.kill(Role::Guest, 2);
    let unknown = json!({"kind": "unknown", "source": "nobody"});
    assert_eq!(walls(path(&cluster.folder.dir))[2], unknown);
    let dashboard = Web::start(&cluster.folder, "dashboard");
    dashboard.await_answer("/state.json", 200, &format!("\"wall\":{unknown}"));
}
