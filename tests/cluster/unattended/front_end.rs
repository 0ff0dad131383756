//! One front end of the crowd, on a machine of its own, and what goes wrong with it.

use std::net::TcpStream;
use std::thread::sleep;
use std::time::Duration;

use nix::sys::signal::Signal;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use testing::processes::command::{CommandLine, Running};
use testing::processes::{path, until};

use super::machine::signal;
use super::{file, network, shell};
use crate::etcd::http::Exchange;

/// The number of the first front end's address, and its client id.
const FIRST: usize = 10;
pub(super) const CERTIFICATE: &str = "front.crt";

#[derive(Clone, Copy, Debug)]
pub(super) enum FrontMishap {
    /// It starts again after that time.
    Kill(Duration),
    Pause(Duration),
    SlowLink(Duration),
    CutOff(Duration),
    /// Programs still reach it.
    CutFromServers(Duration),
}

impl FrontMishap {
    /// One of each kind.
    pub(super) fn all(draw: &mut ChaCha8Rng) -> Vec<FrontMishap> {
        let kinds = [Self::Kill, Self::Pause, Self::SlowLink, Self::CutOff, Self::CutFromServers];
        kinds.map(|kind| kind(Duration::from_millis(draw.random_range(1000..6000)))).to_vec()
    }
}

pub(super) struct FrontEnd {
    number: usize,
    process: Running,
}

impl FrontEnd {
    pub(super) fn start_three() -> [FrontEnd; 3] {
        let numbers = [FIRST, FIRST + 1, FIRST + 2];
        let addresses = numbers.map(network::address).join(",IP:");
        shell(&format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=front \
             -keyout front.key -out {CERTIFICATE} -addext subjectAltName=IP:{addresses}"
        ));
        numbers.map(|number| {
            network::plug_in(&port(number), number);
            FrontEnd { number, process: serve(number) }
        })
    }

    pub(super) fn url(&self) -> String {
        format!("https://{}", socket(self.number))
    }

    /// How many it has had from that server.
    pub(super) fn wrong_answers(&self, server: usize) -> u64 {
        let page = Exchange::open(&metrics_socket(self.number), "GET /metrics", "").last("").text();
        let page = String::from_utf8(page).unwrap();
        let series = format!("difato_etcd_wrong_answers_total{{server=\"{server}\"}} ");
        page.lines().find_map(|line| line.strip_prefix(&series)).map_or(0, |it| it.parse().unwrap())
    }

    pub(super) fn assert_runs(&mut self) {
        let is_sound = !self.process.has_ended() && !self.process.stderr().contains("panicked");
        assert!(is_sound, "the front end at {} has failed", self.url());
    }

    /// Returns once it stands still.
    pub(super) fn pause(&self) {
        self.process.suspend();
    }

    pub(super) fn resume(&self) {
        signal(&[self.process.pid()], Signal::SIGCONT);
    }

    pub(super) fn suffer(&mut self, mishap: FrontMishap) {
        self.assert_runs();
        let port = port(self.number);
        match mishap {
            FrontMishap::Kill(time) => {
                self.process.kill();
                until("the front end ends", || self.process.has_ended());
                sleep(time);
                self.process = serve(self.number);
            }
            FrontMishap::Pause(time) => {
                self.pause();
                sleep(time);
                self.resume();
            }
            FrontMishap::SlowLink(time) => network::slow_down(&port, time),
            FrontMishap::CutOff(time) => network::cut_off(&port, time),
            FrontMishap::CutFromServers(time) => {
                // Its packets go to a card that nobody has.
                let misdirect = |verb| {
                    for server in [0, 1, 2].map(network::address) {
                        let entry = format!("{server} dev eth0 lladdr 02:00:00:00:02:00");
                        shell(&format!("ip -n {port} neighbour {verb} {entry}"));
                    }
                };
                misdirect("replace");
                sleep(time);
                misdirect("delete");
            }
        }
    }
}

fn port(number: usize) -> String {
    format!("f{number}")
}

fn socket(number: usize) -> String {
    format!("{}:2379", network::address(number))
}

fn metrics_socket(number: usize) -> String {
    format!("{}:2381", network::address(number))
}

fn serve(number: usize) -> Running {
    let socket = socket(number);
    let process = CommandLine::new("ip", ["netns", "exec", &port(number), path(&file("difato"))])
        .args(["etcd", "--client", &number.to_string(), "--listen", &socket, "--allow-anyone"])
        .args(["--cert-file", path(&file(CERTIFICATE)), "--key-file", path(&file("front.key"))])
        .args(["--listen-metrics-urls", &format!("http://{}", metrics_socket(number))])
        .env("DIFATO_DIR", file("c"))
        .spawn();
    until("the front end listens", || TcpStream::connect(&socket).is_ok());
    process
}
