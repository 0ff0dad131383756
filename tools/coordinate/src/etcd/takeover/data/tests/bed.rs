//! Three members of etcd with TLS, and a cluster of three servers. etcd is taken from the folder
//! `ETCD_PROGRAMS`, or else from the path.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::Result;
use coordination_client::admin::ETCD_SPACE;
use coordination_client::{Coordination, Space};
use etcd_snapshot::Fingerprint;
use nix::sys::signal::Signal;
use nix::unistd::{getgid, getuid};
use serde_json::{Value, from_value, json};
use tempfile::TempDir;
use testing::processes::command::{CommandLine, CommandOutput, Process};
use testing::processes::{Builder, Cluster, path};
use tokio::runtime::Runtime;

use crate::etcd::takeover::data::calls::Machine;
use crate::etcd::takeover::data::{Step, await_etcd, read_back, serve};
use crate::etcd::takeover::link::Streams;
use crate::etcd::takeover::member::Installed;
use crate::etcd::takeover::space::Destination;
use crate::etcd::takeover::types::{Access, Found, NewEtcd, Peer, Starter};

impl Machine for Found {
    fn name(&self) -> &str {
        &self.name
    }

    fn found(&self) -> &Found {
        self
    }

    /// The folder `NAME.state` stands for the machine's folder for the take-over.
    fn run(&self, step: Step, streams: Streams<'_>) -> Result<Value> {
        let dir = self.data_dir.with_extension("state");
        serve(from_value(json!(step))?, &dir, &mut streams.reader(), &mut streams.writer()?)
    }

    fn read_space(&self, to: &Destination) -> Result<Fingerprint> {
        to.runtime.block_on(read_back(&to.space))
    }
}

/// An address of this process alone.
fn address() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(20_000);
    let process = std::process::id();
    let port = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("127.{}.{}.1:{port}", 1 + process / 250 % 250, process % 250)
}

fn in_folder(folder: &Path, line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap());
    command.args(words).current_dir(folder).env_clear();
    let folders = ["ETCD_PROGRAMS", "PATH"].into_iter().flat_map(std::env::var);
    command.env("PATH", Vec::from_iter(folders).join(":"));
    command
}

fn installed(folder: &Path) -> Installed {
    let mut installed = json!(Installed::default());
    let program = CommandLine::from(in_folder(folder, "sh -c")).args(["command -v etcd"]).run();
    installed["program"] = program.done().trim().into();
    installed["owner"] = json!([getuid().as_raw(), getgid().as_raw()]);
    from_value(installed).unwrap()
}

pub(super) struct Etcd {
    processes: Vec<Process>,
    pub(super) members: Vec<Found>,
    peers: [String; 3],
    metrics: [String; 3],
    pub(super) folder: TempDir,
}

impl Etcd {
    /// etcd trusts the certificates `member` and `root`, and not `stranger`.
    pub(super) fn new(snapshot: Option<&mut dyn Read>) -> Etcd {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        for name in ["member", "root", "stranger"] {
            let line = format!(
                "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj \
                 /CN={name} -addext subjectAltName=IP:{} -keyout {name}.key -out {name}.crt",
                address().split_once(':').unwrap().0
            );
            CommandLine::from(in_folder(folder.path(), &line)).run().done();
        }
        let trusted = ["member.crt", "root.crt"].map(|name| fs::read(at(name)).unwrap());
        fs::write(at("trusted.crt"), trusted.concat()).unwrap();
        let pair = |name| (at(&format!("{name}.crt")), at(&format!("{name}.key")));
        let member = |index| Found {
            starter: Starter::Unit("etcd.service".into()),
            name: format!("m{index}"),
            data_dir: at(&format!("m{index}")),
            client_urls: Vec::new(),
            access: Access {
                url: format!("https://{}", address()),
                server_certificate: Some(at("member.crt")),
                authority: None,
                identities: ["stranger", "member"].map(pair).into(),
            },
            settings: Vec::new(),
            warnings: Vec::new(),
            installed: installed(folder.path()),
        };
        let members = (0..3).map(member).collect();
        let [peers, metrics] = [[(); 3]; 2].map(|all| all.map(|()| address()));
        let mut etcd = Etcd { processes: Vec::new(), members, peers, metrics, folder };
        if let Some(snapshot) = snapshot {
            etcd.restore(snapshot);
        }
        etcd.start();
        await_etcd(&etcd.members).unwrap();
        etcd
    }

    /// The cluster that a restore with etcd's default token makes.
    pub(super) fn restored(&self) -> NewEtcd {
        let peer = |(member, address): (&Found, &String)| Peer {
            id: 0,
            name: member.name.clone(),
            peer_urls: vec![format!("http://{address}")],
            is_learner: false,
        };
        let peers = self.members.iter().zip(&self.peers).map(peer).collect();
        NewEtcd { token: "etcd-cluster".into(), peers }
    }

    fn identity(&self, index: usize) -> String {
        let all = [0, 1, 2].map(|other| format!("m{other}=http://{}", self.peers[other])).join(",");
        format!(
            "--name=m{index} --data-dir=m{index} --initial-cluster={all} \
             --initial-advertise-peer-urls=http://{}",
            self.peers[index]
        )
    }

    fn restore(&self, snapshot: &mut dyn Read) {
        let folder = self.folder.path();
        io::copy(snapshot, &mut File::create(folder.join("snapshot")).unwrap()).unwrap();
        // etcd 3.4 lacks it.
        let has_etcdutl = in_folder(folder, "etcdutl version").output().is_ok();
        let tool = if has_etcdutl { "etcdutl" } else { "etcdctl" };
        for index in 0..3 {
            let line = format!("{tool} snapshot restore snapshot {}", self.identity(index));
            CommandLine::from(in_folder(folder, &line)).run().done();
        }
    }

    pub(super) fn start(&mut self) {
        for (index, member) in self.members.iter().enumerate() {
            let url = &member.access.url;
            let line = format!(
                "etcd {} --listen-peer-urls=http://{} --listen-metrics-urls=http://{} \
                 --listen-client-urls={url} --advertise-client-urls={url} --cert-file=member.crt \
                 --key-file=member.key --client-cert-auth --trusted-ca-file=trusted.crt",
                self.identity(index),
                self.peers[index],
                self.metrics[index]
            );
            let folder = self.folder.path();
            let log = folder.join(format!("m{index}.log"));
            self.processes.push(Process::logged(&mut in_folder(folder, &line), &log));
        }
    }

    pub(super) fn kill(&mut self) {
        self.processes.iter().for_each(|process| process.signal(Signal::SIGKILL));
        self.processes.drain(..).for_each(|mut process| _ = process.wait());
    }

    pub(super) fn kill_member(&mut self, index: usize) {
        let mut process = self.processes.remove(index);
        process.signal(Signal::SIGKILL);
        _ = process.wait();
    }

    pub(super) fn command(&self, index: usize, line: &str) -> CommandLine {
        let line = format!(
            "etcdctl --endpoints={} --cacert=member.crt --cert=member.crt --key=member.key \
             --dial-timeout=30s --command-timeout=30s {line}",
            self.members[index].access.url
        );
        in_folder(self.folder.path(), &line).into()
    }

    /// Runs `etcdctl` at a member that gives no snapshot.
    pub(super) fn ask(&self, line: &str) -> CommandOutput {
        self.command(2, line).run()
    }

    pub(super) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ask(&format!("-w json {line}")).done()).unwrap()
    }

    pub(super) fn grant(&self, seconds: u64) -> i64 {
        self.json(&format!("lease grant {seconds}"))["ID"].as_i64().unwrap()
    }

    /// The HTTP status of a probe.
    pub(super) fn probe(&self, index: usize, path: &str) -> u16 {
        let mut stream = std::net::TcpStream::connect(&self.metrics[index]).unwrap();
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
        io::read_to_string(stream).unwrap().split(' ').nth(1).unwrap().parse().unwrap()
    }
}

pub(super) struct Difato {
    pub(super) to: Destination,
    pub(super) runtime: Runtime,
    _cluster: Cluster,
}

impl Difato {
    pub(super) fn new(options: impl FnOnce(Builder) -> Builder) -> Difato {
        let built = std::env::current_exe().unwrap().with_file_name("../difato");
        let program = path(&built.canonicalize().unwrap()).to_owned().leak();
        let cluster = options(Builder::new(program).application("coordination").clients(4)).start();
        let runtime = Runtime::new().unwrap();
        let dir = cluster.folder.dir.clone();
        let to = Destination::new(runtime.handle().clone(), connect(&runtime, &dir, 0), dir);
        Difato { to, runtime, _cluster: cluster }
    }

    pub(super) fn as_client(&self, client: u32) -> Space {
        connect(&self.runtime, &self.to.dir, client)
    }

    #[track_caller]
    pub(super) fn done<T, E: std::fmt::Debug>(
        &self,
        call: impl IntoFuture<Output = Result<T, E>>,
    ) -> T {
        self.runtime.block_on(call.into_future()).unwrap()
    }
}

fn connect(runtime: &Runtime, dir: &Path, client: u32) -> Space {
    let _inside = runtime.enter();
    Coordination::connect(dir, Some(client)).unwrap().space_unchecked(ETCD_SPACE)
}
