//! `difato exporter`, `dashboard` and `status --watch`, and the files in `packaging/monitoring/`.
//! `tests/browser` tests the page and the demo's buttons.

mod repairs;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

use nix::sys::signal::Signal;
use serde_json::Value;
use testing::processes::clients::Caller;
use testing::processes::command::{CommandLine, Running};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, PATIENCE, Role, path, until};

use crate::server_run::start_all;
use crate::{DIFATO, difato, test_program};

const NAMING_METRICS: [&str; 3] = [
    include_str!("../../packaging/monitoring/alerts.yml"),
    include_str!("../../packaging/monitoring/grafana.json"),
    include_str!("../../docs/tasks/monitoring.md"),
];

fn start(folder: &Folder, args: &[&str]) -> Running {
    let running = difato(args.iter().copied()).env("DIFATO_DIR", folder.paths().dir()).spawn();
    until("the command prints a line", || running.stdout().contains('\n'));
    running
}

/// A command that serves HTTP.
pub(crate) struct Web {
    running: Running,
    address: String,
    /// A dashboard with a client has one.
    token: String,
}

impl Web {
    pub(crate) fn start(folder: &Folder, command: &str) -> Web {
        Web::with_flags(folder, command, &[])
    }

    pub(crate) fn with_flags(folder: &Folder, command: &str, flags: &[&str]) -> Web {
        let running =
            start(folder, &[&[command, "--listen", "127.0.0.1:0", "--json"], flags].concat());
        let printed: Value = serde_json::from_str(&running.stdout()).unwrap();
        let url = printed["url"].as_str().unwrap().replace("http://", "");
        let address = url.split(['/', '#']).next().unwrap().to_owned();
        let token = url.split_once('#').map_or("", |it| it.1.trim_start_matches("token="));
        Web { running, address, token: token.to_owned() }
    }

    fn ask(&self, request: &str, host: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let headers = format!("Host: {host}\r\nAuthorization: Bearer {}", self.token);
        write!(stream, "{request} HTTP/1.0\r\n{headers}\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    pub(crate) fn get(&self, path: &str) -> (u16, String) {
        self.ask(&format!("GET {path}"), &self.address)
    }

    pub(crate) fn await_answer(&self, path: &str, code: u16, words: &str) {
        until(&format!("{path} answers {code} with `{words}`"), || {
            let answer = self.get(path);
            answer.0 == code && answer.1.contains(words)
        });
    }

    /// Waits until the series `name`, with its labels, has a value that is `wanted`.
    pub(crate) fn await_metric(&self, name: &str, wanted: impl Fn(f64) -> bool) {
        until(&format!("{name} has the right value"), || {
            let (_, metrics) = self.get("/metrics");
            let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            value.is_some_and(|value| wanted(value.parse().unwrap()))
        });
    }
}

/// What `difato status` prints at a terminal.
pub(crate) fn on_terminal(folder: &Folder, flags: &str) -> String {
    let line = format!(r#""$DIFATO" status {flags}"#);
    let terminal = CommandLine::new(path(&test_program("terminal")), [line.as_str()]);
    terminal
        .env("DIFATO", DIFATO)
        .env("DIFATO_DIR", folder.paths().dir())
        .run()
        .stdout
        .replace("\r\n", "\n")
}

fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("difato_") && !word.ends_with('_')).collect()
}

#[test]
fn all_metrics_that_are_named_anywhere_are_served() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).application("coordination").init();
    let _servers = start_all(&folder, &[]);
    let exporter = Web::start(&folder, "exporter");
    exporter.await_answer("/metrics", 200, "\ndifato_guest_replaced");
    exporter.await_answer("/metrics", 200, "\ndifato_space_used_bytes");
    let (_, mut metrics) = exporter.get("/metrics");
    let front_end = start(&folder, &["etcd", "--listen", "127.0.0.1:0"]);
    let address = front_end.stdout().trim().rsplit('/').next().unwrap().to_owned();
    metrics += &Web { running: front_end, address, token: String::new() }.get("/metrics").1;
    for named in NAMING_METRICS.map(metric_names) {
        let missing = &named - &metric_names(&metrics);
        assert!(named.len() > 5 && missing.is_empty(), "not served: {missing:?}");
    }
}

#[test]
fn the_watchers_follow_a_cluster_through_an_outage() {
    let mut cluster = Builder::new(DIFATO).start();
    let caller = Caller::new(&cluster.folder, 0);
    caller.invoke_all("before anyone watches", 3);
    let exporter = Web::start(&cluster.folder, "exporter");
    let dashboard = Web::start(&cluster.folder, "dashboard");
    let tables = start(&cluster.folder, &["status", "--watch", "--interval", "200ms"]);
    let json = start(&cluster.folder, &["status", "--watch", "--json"]);
    assert_eq!(caller.invoke_all("watching orders nothing", 2), [4, 5]);

    exporter.await_answer("/metrics", 200, "\ndifato_cluster_order_number 5");
    dashboard.await_answer("/state.json", 200, r#""healthy":3,"delivered":5,"#);
    assert_eq!(dashboard.ask("GET /state.json", "other.example").0, 403);
    assert_eq!(dashboard.ask("POST /api/guests/0/kill", "localhost").0, 403);

    cluster.kill(Role::Guest, 2);
    exporter.await_answer("/readyz", 200, "server 2 does not answer");
    exporter.await_answer("/metrics", 200, "\ndifato_guest_up{server=\"2\"} 0");
    cluster.kill(Role::Guest, 1);
    exporter.await_answer("/readyz", 503, "1 of 3 servers are active");
    exporter.await_answer("/healthz", 200, "ok");
    dashboard.await_answer("/state.json", 200, r#""ready":false"#);
    until("the outage is printed", || tables.stdout().contains("cannot order requests"));
    cluster.restart(Role::Guest, 1);
    exporter.await_answer("/readyz", 200, "this cluster orders requests");

    until("the status is repeated", || json.stdout().lines().count() > 1);
    for line in json.stop(Signal::SIGINT).done().lines() {
        assert_eq!(serde_json::from_str::<Vec<Value>>(line).unwrap().len(), 3);
    }
    for running in [tables, exporter.running, dashboard.running] {
        assert!(!running.stop(Signal::SIGTERM).done().contains('\x1b'));
    }
}

#[test]
fn watchers_start_without_servers_and_refuse_bad_arguments() {
    let folder = Builder::new(DIFATO).init();
    let exporter = Web::start(&folder, "exporter");
    assert_eq!((exporter.get("/healthz").0, exporter.get("/readyz").0), (200, 503));
    for (command, args, words) in [
        ("exporter", ["--listen", exporter.address.as_str()], "choose another address"),
        ("dashboard", ["--listen", "0.0.0.0:0"], "not a loopback address"),
        ("status", ["--watch", "--interval=0"], "from 100ms to 24h"),
        ("status", ["--interval", "1"], "--watch"),
    ] {
        let said = folder.command(command, &args);
        assert!(said.code == Some(2) && said.stderr.contains(words), "{said}");
    }
}

#[test]
fn a_terminal_gets_a_row_for_each_server_and_what_to_type() {
    let mut cluster = Builder::new(DIFATO).start();
    let status = on_terminal(&cluster.folder, "");
    let rows = Vec::from_iter(status.lines().take_while(|line| !line.is_empty()).skip(1));
    assert!(rows.len() == 3 && rows.iter().all(|row| row.contains(" ago ")), "{status}");
    assert!(status.contains("\nthis cluster orders requests: 3 of 3 servers"), "{status}");
    assert!(status.lines().count() < 15 && !status.contains("orders_received"), "{status}");
    for long in [on_terminal(&cluster.folder, "-v"), cluster.folder.command("status", &[]).done()] {
        assert!(long.contains("\norders_received "), "{long}");
    }

    cluster.kill(Role::Guest, 2);
    let status = on_terminal(&cluster.folder, "");
    for words in ["no answer", "no more may fail", "* server 2 does not answer", "/logs/*-2.log\n"]
    {
        assert!(status.contains(words), "no `{words}`: {status}");
    }
}
