//! `difato rival`: runs a cluster of processes under load, injects faults, and checks the outcome.
//! [`DemoOptions`] go in, and one [`Line`] for each event comes out.

mod fork;
mod options;
mod watcher;

use std::mem::take;

use serde_json::{Value, json};

use self::options::Action;
pub use self::options::DemoOptions;
use self::watcher::Watcher;
use crate::config::{Protocol, RivalConfig};
use crate::processes::cluster::{Cluster, Figures};
use crate::processes::{Launcher, RunError, now};

/// An event, for people and for programs.
pub struct Line {
    /// One line of text.
    pub text: String,
    /// An object whose key `event` names the kind.
    pub json: Value,
}

impl Line {
    fn new(text: impl Into<String>, json: Value) -> Line {
        Line { text: text.into(), json }
    }
}

/// Shows a line. An error ends the demo.
pub type Show<'a, E> = &'a mut dyn FnMut(Line) -> Result<(), E>;

/// Runs the demo. However it ends, its processes and files are gone afterwards.
pub fn run<E: From<RunError>>(
    options: &DemoOptions,
    launcher: &Launcher,
    show: Show<'_, E>,
) -> Result<(), E> {
    let Action::Demo = options.action;
    let settings = options.settings().map_err(RunError::BadOptions)?;
    let config = settings.config;
    let (name, f, n, delta) = (config.protocol.name(), config.f, config.n(), config.delta.0);
    show(Line::new(
        format!("{name}: {n} server processes, f = {f}, Δ = {} ms", delta as f64 / 1e3),
        json!({"event": "started", "protocol": name, "servers": n, "f": f, "delta_us": delta}),
    ))?;
    if options.fork {
        return fork::run(config, launcher, show);
    }
    let mut cluster = Cluster::start(launcher, settings)?;
    cluster.load = Some(vec![b'q'; options.payload as usize].into());
    let (config, watcher) = (cluster.config(), Watcher::new(config));
    let mut demo = Demo { options, cluster, watcher, dead_leaders: vec![], answered: 0, wrong: 0 };
    for epoch in 1..=options.epochs {
        demo.inject_faults(epoch)?;
        while now() < config.end_of(epoch) {
            demo.cluster.turn(config.end_of(epoch))?;
            demo.show_news(show)?;
        }
        if config.protocol == Protocol::Bft2f
            && let Some(figures) = demo.correct_servers()?.first()
        {
            demo.watcher.lines.push(watcher::version_vector(figures));
        }
        demo.show_news(show)?;
    }
    demo.finish(show)
}

struct Demo<'a> {
    options: &'a DemoOptions,
    cluster: Cluster,
    watcher: Watcher,
    /// The servers that `--kill leader` has hit.
    dead_leaders: Vec<u16>,
    /// Accepted results, and the wrong ones among them.
    answered: u64,
    wrong: u64,
}

impl Demo<'_> {
    fn inject_faults(&mut self, epoch: u64) -> Result<(), RunError> {
        let mut announce = |event: &str, server: Option<u16>, what: String| {
            let json = json!({"event": event, "epoch": epoch, "server": server});
            self.watcher.lines.push(Line::new(format!("*** epoch {epoch}: {what}"), json));
        };
        for &id in self.options.faulty.iter().filter(|_| epoch == 1) {
            announce("faulty", Some(id), format!("server {id} misbehaves at random"));
        }
        if let Some((_, last)) = self.options.late.filter(|(first, _)| *first == epoch) {
            announce("late", None, format!("messages are late until epoch {last}"));
        }
        for fault in self.options.kill.iter().filter(|fault| fault.epoch == epoch) {
            let Some(id) = fault.server.or(self.cluster.leader()?) else { continue };
            if self.cluster.kill(id) {
                self.dead_leaders.extend(fault.server.is_none().then_some(id));
                announce("killed", Some(id), format!("killed server {id}"));
            } else {
                announce("already_dead", Some(id), format!("server {id} is already dead"));
            }
        }
        for fault in self.options.restart.iter().filter(|fault| fault.epoch == epoch) {
            let named = fault.server.or_else(|| self.dead_leaders.pop());
            // If no server runs, any of them can lead.
            let id = named.or(self.cluster.leader()?).unwrap_or(0);
            self.cluster.restart(id)?;
            announce("restarted", Some(id), format!("restarted server {id} from its disk"));
        }
        Ok(())
    }

    fn show_news<E>(&mut self, show: Show<'_, E>) -> Result<(), E> {
        for (server, note) in take(&mut self.cluster.notes) {
            if !self.options.faulty.contains(&server) {
                self.watcher.observe(server, note);
            }
        }
        for (reply, _) in take(&mut self.cluster.answers) {
            self.answered += 1;
            // `echo-sized` gives the demo's requests an empty result.
            self.wrong += u64::from(!reply.result.is_empty());
        }
        take(&mut self.watcher.lines).into_iter().try_for_each(show)
    }

    fn correct_servers(&mut self) -> Result<Vec<Figures>, RunError> {
        let mut all = self.cluster.query()?;
        all.retain(|figures| !self.options.faulty.contains(&figures.id));
        Ok(all)
    }

    /// Waits for the last requests if progress is due, and gives the verdict.
    fn finish<E: From<RunError>>(mut self, show: Show<'_, E>) -> Result<(), E> {
        let config = self.cluster.config();
        let tolerated = self.correct_servers()?.len() >= usize::from(config.n() - config.f);
        if tolerated {
            self.cluster.settle()?;
        }
        let servers = self.correct_servers()?;
        self.show_news(show)?;
        for Figures { id, progress, .. } in servers {
            let (executed, invalid) = (progress.head.order, progress.invalid);
            show(Line::new(
                format!("server {id}: {executed} requests executed, {invalid} invalid messages"),
                json!({"event": "server", "server": id, "executed": executed, "invalid": invalid}),
            ))?;
        }
        let (answered, wrong, one_order) = (self.answered, self.wrong, self.watcher.one_order);
        let order = if one_order { "one order" } else { "DIFFERENT orders" };
        let mut text = format!(
            "Clients accepted {answered} results, {wrong} of them wrong. \
             The correct servers have {order}."
        );
        if !tolerated {
            text += " More than f servers are dead or faulty, so no progress is due.";
        }
        let json = json!({"event": "finished", "answered": answered, "wrong": wrong,
            "one_order": one_order, "tolerated": tolerated});
        show(Line::new(text, json))?;
        if !kept_promise(config, &self.options.faulty, wrong, one_order) {
            let why = "the protocol broke its promise; please report this output as a bug";
            return Err(RunError::Failed(why.into()).into());
        }
        Ok(())
    }
}

/// Whether the protocol allows this outcome. Only liars can excuse one; dead servers never do.
fn kept_promise(config: RivalConfig, faulty: &[u16], wrong: u64, one_order: bool) -> bool {
    let liars = (0..config.n()).filter(|id| faulty.contains(id)).count();
    let f = usize::from(config.f);
    let outvoted = if config.protocol == Protocol::Bft2f { 2 * f } else { f };
    (one_order || liars > f) && (wrong == 0 || liars > outvoted)
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::Micros;

    use super::*;

    #[test]
    fn only_enough_liars_excuse_two_orders_or_a_wrong_result() {
        for (protocol, faulty, two_orders, wrong_result) in [
            (Protocol::StreamletCrash, &[][..], false, false),
            (Protocol::StreamletByzantine, &[1, 1], false, false),
            (Protocol::StreamletByzantine, &[1, 2], true, true),
            (Protocol::Bft2f, &[1], false, false),
            (Protocol::Bft2f, &[1, 2], true, false),
            (Protocol::Bft2f, &[1, 2, 3], true, true),
        ] {
            let config = RivalConfig::new(protocol, 1, 2, Micros(1000));
            assert!(kept_promise(config, faulty, 0, true));
            assert_eq!(kept_promise(config, faulty, 0, false), two_orders);
            assert_eq!(kept_promise(config, faulty, 1, true), wrong_result);
        }
    }
}
