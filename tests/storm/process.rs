//! The child processes of this test executable: guests with the simulator's application, senders
//! and listeners. Each runs the test [`as_a_process`] and gets its settings from the environment.

use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::Mutex;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use client::{Client, ClientConfig, ClientError};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{ClientId, OrderNumber};
use simulator::application::Tally;
use testing::processes::clients::runtime;
use testing::processes::test_process::TestProcess;

use crate::clients::Job;
use crate::log::{LEAST_BYTES, Log, Submission};

/// In effect no deadline, because the storm enforces its own.
const DEADLINE: Duration = Duration::from_secs(24 * 3600);
/// How often listeners flush their logs.
const FLUSH: Duration = Duration::from_millis(20);
/// The number of tickets for each run of a client.
pub(crate) const TICKETS: u64 = 1 << 32;

const TEST: &str = "process::as_a_process";

/// A guest.
pub(crate) fn guest(dir: &Path, id: u16) -> Command {
    TestProcess::command(TEST, "guest", dir, u32::from(id))
}

/// Run number `life` of a client, which logs all events to the file `log`. A listener starts at
/// order number `from`. When its standard input closes, the client waits for all answers and exits.
pub(crate) fn client(dir: &Path, id: u32, job: Job, run: [u64; 3], log: &Path) -> Command {
    let [seed, life, from] = run;
    let (kind, numbers) = match job {
        Job::Send { in_flight, pause_ms } => {
            ("send", format!("{seed} {life} {in_flight} {pause_ms}"))
        }
        Job::Listen => ("listen", from.to_string()),
    };
    let mut command = TestProcess::command(TEST, kind, dir, id);
    command.env("STORM_TASK", numbers).env("STORM_LOG", log).stdin(Stdio::piped());
    command
}

#[test]
#[ignore = "not a test: the entry point for a process of a cluster"]
fn as_a_process() {
    let Some(TestProcess { kind, dir, id }) = TestProcess::this() else { return };
    let variable = |name: &str| std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set"));
    if kind == "guest" {
        let options = guest_replica::Options { dir, id: id as u16 };
        tracing_subscriber::fmt().with_writer(std::io::stderr).init();
        guest_replica::run_with(options, Tally::default).unwrap();
        return;
    }
    let log = Arc::new(Mutex::new(Log::create(Path::new(&variable("STORM_LOG")))));
    let task = variable("STORM_TASK");
    let numbers: Vec<u64> = task.split(' ').map(|number| number.parse().unwrap()).collect();
    let config = ClientConfig::load(&dir, id).unwrap();
    let done = runtime().block_on(async {
        match (kind.as_str(), &numbers[..]) {
            ("send", &[seed, life, in_flight, pause_ms]) => {
                let rng = ChaCha8Rng::seed_from_u64(seed ^ (u64::from(id) << 48) ^ (life << 32));
                let sender = Sender { id, life, pause_ms, rng, log: log.clone() };
                sender.run(config, in_flight as usize).await
            }
            ("listen", &[from]) => listen(config, id, from, &log).await,
            _ => panic!("no such process: {kind} {task}"),
        }
    });
    let mut log = log.lock().unwrap();
    match done {
        Ok(()) => log.ended(),
        Err(error) => log.failed(&error.to_string().replace('\n', " ")),
    }
}

/// A thread that ends when standard input closes.
fn read_input() -> JoinHandle<()> {
    thread::spawn(|| {
        let _ = std::io::stdin().read(&mut [0]);
    })
}

/// Configures the client to log every server's responses.
fn witnessed(mut config: ClientConfig, id: u32, log: &Arc<Mutex<Log>>) -> ClientConfig {
    let log = log.clone();
    config.witness = Some(Arc::new(move |server, message| {
        log.lock().unwrap().server_reported(server, ClientId(id), message);
    }));
    config
}

struct Sender {
    id: u32,
    life: u64,
    pause_ms: u64,
    rng: ChaCha8Rng,
    log: Arc<Mutex<Log>>,
}

impl Sender {
    async fn run(mut self, config: ClientConfig, in_flight: usize) -> Result<(), ClientError> {
        let mut config = witnessed(config, self.id, &self.log);
        (config.deadline, config.max_in_flight) = (DEADLINE, in_flight);
        let input = read_input();
        self.log.lock().unwrap().started();
        let client = Client::connect(config);
        let mut waiting = tokio::task::JoinSet::new();
        let mut ticket = self.life * TICKETS;
        while !input.is_finished() {
            ticket += 1;
            let wanted = Submission { client: self.id, ticket, bytes: self.bytes() };
            self.log.lock().unwrap().submitted(wanted);
            let pending = client.submit(wanted.payload()).await?;
            let log = self.log.clone();
            waiting.spawn(async move {
                match pending.await {
                    Ok(reply) => {
                        let order = reply.order.0;
                        log.lock().unwrap().answered(ticket, reply.id, order, Some(&reply.bytes));
                        Ok(())
                    }
                    Err(ClientError::Gone(gone)) => {
                        log.lock().unwrap().answered(ticket, gone.id, gone.order.0, None);
                        Ok(())
                    }
                    Err(error) => Err(error),
                }
            });
            while let Some(answered) = waiting.try_join_next() {
                answered.expect("noting does not panic")?;
            }
            let pause = self.rng.random_range(0..=self.pause_ms);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
        while let Some(answered) = waiting.join_next().await {
            answered.expect("noting does not panic")?;
        }
        Ok(())
    }

    /// Most messages are small, and a few very large.
    fn bytes(&mut self) -> usize {
        match self.rng.random_range(0..1000) {
            0..800 => self.rng.random_range(LEAST_BYTES..256),
            800..980 => self.rng.random_range(256..4096),
            _ => self.rng.random_range(4096..65_536),
        }
    }
}

async fn listen(
    config: ClientConfig,
    id: u32,
    from: u64,
    log: &Arc<Mutex<Log>>,
) -> Result<(), ClientError> {
    let input = read_input();
    log.lock().unwrap().started();
    log.lock().unwrap().listens(from);
    let client = Client::connect(witnessed(config, id, log));
    let mut messages = client.subscribe(OrderNumber(from));
    let mut flushed = Instant::now();
    while !input.is_finished() {
        let heard = tokio::time::timeout(FLUSH, messages.next()).await;
        let mut log = log.lock().unwrap();
        if let Ok(message) = heard {
            log.heard(&message?);
        }
        if flushed.elapsed() >= FLUSH {
            log.flush();
            flushed = Instant::now();
        }
    }
    Ok(())
}
