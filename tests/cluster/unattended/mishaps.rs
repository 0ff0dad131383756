//! What goes wrong, and what must hold afterwards.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use rand_chacha::ChaCha8Rng;
use testing::processes::{path, poll};

use super::clients::{Clients, DEFAULT_LEASE};
use super::machine::{Machine, Part, boot_all, cut_power, signal};
use super::{Site, difato, file, network, say, shell};

/// `RestartSec` of the unit difato-server.
const RESTART: Duration = Duration::from_secs(1);
pub(super) const SLOW_SYNC: Duration = Duration::from_millis(700);
pub(super) const SLOWEST_SYNC: Duration = Duration::from_millis(1500);
/// A lock with this lease must survive those on all machines, if nothing else happens.
pub(super) const SLOW_DISKS_LEASE: Duration = Duration::from_secs(20);
/// The other guards skip their turns once a guest has been silent for this long.
const LEFT_BEHIND: Duration = Duration::from_secs(10);
/// A guard may wait for 30 s before it starts a guest, which must then catch up.
pub(super) const LIAR_STARTS: Duration = Duration::from_secs(90);

/// Each has one machine as its victim.
#[derive(Clone, Copy, Debug)]
pub(super) enum Mishap {
    /// Its guest and its host agent stand still.
    Pause(Duration),
    /// No packet passes between it and the next machine.
    CutLink(Duration),
    /// No packet reaches or leaves it.
    CutOff(Duration),
    SlowLink(Duration),
    SlowDisk(Duration),
    Kill(Part),
    /// The guard dies too, and starts again as under systemd.
    KillServer,
    /// The process stands still for ever.
    Hang(Part),
    /// It boots after that time.
    PowerFailure(Duration),
    /// All machines lose power, and boot.
    Blackout,
    /// The victim boots only after the others have served without it.
    BlackoutAndOneStaysOff,
    /// Its guest lies to clients until it is replaced.
    Liar,
}

impl Mishap {
    /// One of each kind.
    pub(super) fn all(draw: &mut ChaCha8Rng) -> Vec<Mishap> {
        let mut time = || Duration::from_millis(draw.random_range(500..8000));
        vec![
            Mishap::Pause(time()),
            Mishap::CutLink(time()),
            Mishap::CutOff(time()),
            Mishap::SlowLink(time()),
            Mishap::SlowDisk(time()),
            Mishap::Kill(Part::Guest),
            Mishap::Kill(Part::Host),
            Mishap::KillServer,
            Mishap::Hang(Part::Guest),
            Mishap::Hang(Part::Host),
            Mishap::PowerFailure(time()),
            Mishap::Blackout,
            Mishap::BlackoutAndOneStaysOff,
            Mishap::Liar,
        ]
    }

    /// A pause, a cut, a slow link and a slow disk in any order, and then a kill.
    pub(super) fn series(draw: &mut ChaCha8Rng) -> Vec<Mishap> {
        let kinds = [Mishap::Pause, Mishap::CutOff, Mishap::SlowLink, Mishap::SlowDisk];
        let mut series =
            kinds.map(|kind| kind(Duration::from_millis(draw.random_range(2000..6000)))).to_vec();
        series.shuffle(draw);
        series.extend([Mishap::Kill(Part::Host), Mishap::KillServer].choose(draw));
        series
    }

    /// After this time it is over, or the other guards must know of it.
    pub(super) fn length(self) -> Duration {
        match self {
            Mishap::Pause(time)
            | Mishap::CutLink(time)
            | Mishap::CutOff(time)
            | Mishap::SlowLink(time)
            | Mishap::SlowDisk(time)
            | Mishap::PowerFailure(time) => time,
            Mishap::Hang(_) | Mishap::Kill(Part::Guest) | Mishap::Liar => LEFT_BEHIND,
            Mishap::Kill(Part::Host) | Mishap::KillServer => RESTART,
            Mishap::Blackout | Mishap::BlackoutAndOneStaysOff => Duration::ZERO,
        }
    }
}

impl Site {
    /// Causes the mishap, and waits until the cluster has repaired itself.
    pub(super) fn suffer(&mut self, mishap: Mishap, victim: usize) {
        self.clients.assert_lock_is_held();
        say(&format!("{mishap:?} at machine {victim}, while {} leads", self.health.sequencer));
        let mut start = Instant::now();
        if matches!(mishap, Mishap::Liar) {
            self.beside_liar(victim, |site| {
                cause(mishap, &mut site.machines, victim);
                site.await_end_of_liar(victim);
            });
            start = Instant::now();
        } else {
            cause(mishap, &mut self.machines, victim);
        }
        self.await_health(start);
        if matches!(mishap, Mishap::Blackout | Mishap::BlackoutAndOneStaysOff) {
            self.clients.take_lock(DEFAULT_LEASE);
        }
        if !self.machines[victim].is_on() {
            say(&format!("machine {victim} boots"));
            self.machines[victim].boot();
            self.await_health(Instant::now());
        }
    }

    /// The disks stay slow for a whole lease, and until writes have succeeded.
    pub(super) fn slow_all_disks(
        &mut self,
        delay: Duration,
        lease: Duration,
        assert_writes_succeed: impl FnOnce(&mut Clients),
    ) {
        self.clients.assert_lock_is_held();
        self.clients.take_lock(lease);
        say(&format!("each sync takes {delay:.2?} on all machines"));
        self.machines.iter().for_each(|machine| machine.delay_syncs(delay));
        sleep(lease);
        assert_writes_succeed(&mut self.clients);
        say("writes have succeeded");
        self.machines.iter().for_each(|machine| machine.delay_syncs(Duration::ZERO));
        self.await_health(Instant::now());
        self.clients.assert_lock_is_held();
        self.clients.take_lock(DEFAULT_LEASE);
    }
}

pub(super) fn cause(mishap: Mishap, machines: &mut [Machine; 3], victim: usize) {
    let machine = &mut machines[victim];
    match mishap {
        Mishap::Pause(time) => {
            let both = [Part::Guest, Part::Host].map(|part| machine.pid(part));
            signal(&both, Signal::SIGSTOP);
            sleep(time);
            signal(&both, Signal::SIGCONT);
        }
        Mishap::CutLink(time) => {
            // Isolated ports reach all others, but not each other.
            let isolate = |state| {
                for id in [victim, (victim + 1) % 3] {
                    shell(&format!("bridge link set dev m{id} isolated {state}"));
                }
            };
            isolate("on");
            sleep(time);
            isolate("off");
        }
        Mishap::CutOff(time) => network::cut_off(&machine.port(), time),
        Mishap::SlowLink(time) => network::slow_down(&machine.port(), time),
        Mishap::SlowDisk(time) => {
            machine.delay_syncs(SLOW_SYNC);
            sleep(time);
            machine.delay_syncs(Duration::ZERO);
        }
        Mishap::Kill(part) => signal(&[machine.pid(part)], Signal::SIGKILL),
        Mishap::KillServer => {
            machine.kill_server();
            sleep(RESTART);
            machine.start_server();
        }
        Mishap::Hang(part) => signal(&[machine.pid(part)], Signal::SIGSTOP),
        Mishap::PowerFailure(time) => {
            cut_power(std::slice::from_mut(machine));
            sleep(time);
            machine.boot();
        }
        Mishap::Blackout => {
            cut_power(machines);
            boot_all(machines);
        }
        Mishap::BlackoutAndOneStaysOff => {
            cut_power(machines);
            boot_all(machines.iter_mut().filter(|it| it.id != victim));
        }
        Mishap::Liar => {
            plant_liar(machine, || {
                let named = format!("ignored from server {victim}");
                difato("put probe 1 --client 2").run().stderr.contains(&named)
            });
            restore_program(machine);
        }
    }
}

/// Lets the guard start the faulty build for each new guest. Waits until a client sees a lie.
pub(super) fn plant_liar(machine: &Machine, is_named: impl Fn() -> bool) {
    let (program, [clean, faulty]) = (machine.program(), ["difato", "faulty"].map(file));
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = guest-replica ] || exec {} \"$@\"\nDIFATO_FAULT=liar exec {} \"$@\"\n",
        path(&clean),
        path(&faulty)
    );
    fs::write(file("liar"), script).unwrap();
    shell(&format!("chmod +x liar; mv liar {}", path(&program)));
    signal(&[machine.pid(Part::Guest)], Signal::SIGKILL);
    poll("a client names the liar", LIAR_STARTS, Duration::from_millis(200), || {
        (is_named() && machine.has_a_liar()).then_some(())
    });
}

/// Its next guest is a correct one again.
pub(super) fn restore_program(machine: &Machine) {
    shell(&format!("ln difato clean; mv clean {}", path(&machine.program())));
}
