//! Runs hosts as their agent does, on disks and links with lasting delays. A host neither reads nor
//! sends while it syncs.

use std::collections::VecDeque;

use host_agent::Input;
use shared_registers::ids::Micros;
use testing::hosts::{Hosts, id};

/// The delays of one machine.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Delays {
    /// Of each sync.
    pub(super) disk: Micros,
    /// Of each frame that comes or goes. The longer delay of its two machines applies.
    pub(super) link: Micros,
}

#[derive(Clone)]
struct Machine {
    busy_until: Micros,
    /// It has waited for the sync with which its next turn begins.
    has_waited: bool,
    /// By sender: the frames on their way, each with its time of arrival.
    incoming: Vec<VecDeque<(Micros, Vec<u8>)>>,
}

pub(super) struct Machines {
    pub(super) delays: Vec<Delays>,
    machines: Vec<Machine>,
}

impl Machines {
    pub(super) fn new(n: usize) -> Machines {
        let incoming = vec![VecDeque::new(); n];
        let machine = Machine { busy_until: Micros(0), has_waited: false, incoming };
        Machines { delays: vec![Delays::default(); n], machines: vec![machine; n] }
    }

    /// Runs a host's loop once, unless it is down or waits for its disk.
    pub(super) fn turn(&mut self, hosts: &mut Hosts, me: usize) {
        let now = hosts.now.mono;
        let machine = &mut self.machines[me];
        if now < machine.busy_until || hosts.servers[me].host.is_none() {
            return;
        }
        if !std::mem::take(&mut machine.has_waited) {
            hosts.step(me, Input::Guest);
            let syncs = hosts.registers(me).must_commit() || hosts.registers(me).wants_commit();
            if syncs && self.delays[me].disk > Micros(0) {
                machine.has_waited = true;
                machine.busy_until = now.plus(self.delays[me].disk);
                return;
            }
        }
        hosts.host(me).must_ring();
        self.send(hosts, me);
        for (peer, link) in self.machines[me].incoming.iter_mut().enumerate() {
            let arrived = link.iter().take_while(|(at, _)| *at <= now).count();
            for (_, frame) in link.drain(..arrived) {
                hosts.step(me, Input::PeerFrame(id(peer), &frame));
            }
        }
        hosts.step(me, Input::Tick);
        self.send(hosts, me);
    }

    /// The frames leave when the syncs that they need have ended.
    fn send(&mut self, hosts: &mut Hosts, me: usize) {
        let syncs_before = hosts.servers[me].read.syncs();
        let mut frames = Vec::new();
        for peer in (0..self.machines.len()).filter(|peer| *peer != me) {
            let mut frame = Vec::new();
            while hosts.is_linked(me, peer) && hosts.host(me).next_frame(id(peer), &mut frame) {
                frames.push((peer, frame.clone()));
            }
        }
        let syncs = hosts.servers[me].read.syncs() - syncs_before;
        let began = self.machines[me].busy_until.max(hosts.now.mono);
        let sent = began.plus(Micros(syncs * self.delays[me].disk.0));
        self.machines[me].busy_until = sent;
        for (peer, frame) in frames {
            let arrival = sent.plus(self.delays[me].link.max(self.delays[peer].link));
            self.machines[peer].incoming[me].push_back((arrival, frame));
        }
    }
}
