//! A correct guest inside a Byzantine one. It reads the host's read file as usual, and returns
//! actions for the Byzantine guest to rewrite.

use protocol::guest::registers::GuestRegisters;
use protocol::guest::{Action, Event, Guest};
use shared_registers::ids::Micros;

use super::GuestConfig;
use crate::application;
use testing::memory::{FaultyWords, Memory};

/// A correct core and its registers.
pub(super) struct Puppet {
    pub(super) core: Guest<'static>,
    /// These registers use a private write file that no host reads.
    registers: GuestRegisters<Memory, Memory>,
}

impl Puppet {
    pub(super) fn start(config: &GuestConfig, read: Memory) -> Puppet {
        let nowhere = Memory::new(FaultyWords::new(config.geometry.write_file_bytes()));
        let registers = GuestRegisters::attach(config.geometry, read, nowhere);
        let registers = registers.expect("the engine made the files for this geometry");
        let coordination = config.coordination;
        let application = Box::new(move || application::new(coordination));
        let core = protocol::guest::Config { stores: false, ..config.core.clone() };
        Puppet { core: Guest::start(core, application, &registers), registers }
    }

    /// Reads all available records. `drained` says that the host had consumed all frames before.
    pub(super) fn read(&mut self, now: Micros, drained: bool, wanted: &mut Vec<Action>) {
        loop {
            let read = self.core.read(now, &mut self.registers, &mut (), wanted);
            if !read.expect("a snapshot with f + 1 claims is valid").more {
                break;
            }
        }
        if drained {
            self.core.begin_work(wanted);
        }
    }

    pub(super) fn step(&mut self, now: Micros, event: Event<'_>, wanted: &mut Vec<Action>) {
        self.core.step(now, event, wanted);
    }

    pub(super) fn status(&self, now: Micros) -> protocol::messages::Status {
        self.core.status(now, &self.registers)
    }
}
