//! The last step of each command that changes access (F10). It tries the result end to end.
//!
//! A step can succeed and still have no effect: a host agent keeps its old list, or a login keeps a
//! key that the command has replaced. So the check believes no earlier step. It asks the hosts and
//! the listed machines, and ends the command with lines on stderr that begin with `checked`, `not
//! checked` and `still open`.
//!
//! | module | job |
//! |---|---|
//! | `hosts` | which client list each host enforces |
//! | `revocations` | the revocations that a host may still lack |
//! | `spaces` | which spaces each client is meant to read |
//! | `machines` | what the logins and front ends of the listed machines can read |

pub(crate) mod hosts;
mod machines;
pub(crate) mod revocations;
mod spaces;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::machines::Machine;

use self::hosts::Hosts;
use self::machines::{EarlierAccess, Scope};
use crate::error::{CheckFailed, OutputClosed};
use crate::remote::machines::are_listed;
use crate::remote::ssh;
use crate::{environment, output};

/// A command sets this variable for a command that it runs as one of its steps. Only the outer
/// command then checks, so that a finding does not stop it half-way.
pub(crate) const IS_A_STEP: &str = "DIFATO_IS_A_STEP";

/// How a command stands to ssh to the hosts.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum HostSsh {
    /// The command was to take the list to every host, and fails unless each confirms it.
    Required,
    /// The command works without. It asks without prompts, and only reports.
    Tried,
    Unused,
}

/// The check of one command. Make it before the change, and [finish](Self::finish) it afterwards.
#[must_use]
pub struct FinalCheck {
    dir: PathBuf,
    host_ssh: HostSsh,
    /// The hosts' answers, if the command has needed them before its last lines.
    hosts: Option<Hosts>,
    scope: Scope,
    /// Why the machines are left alone, if they are.
    skips_machines: Option<&'static str>,
    earlier: EarlierAccess,
    /// What the command's own steps have found.
    findings: Findings,
}

/// The last lines of a command.
#[derive(Default)]
struct Findings {
    checked: Vec<String>,
    unchecked: Vec<String>,
    open: Vec<String>,
    /// Whether one of the open points is a step that the command was asked for.
    has_failed: bool,
}

impl Findings {
    fn add_open(&mut self, what: String, is_failure: bool) {
        self.open.push(what);
        self.has_failed |= is_failure;
    }

    fn print(&self) {
        let kinds = [
            ("checked", &self.checked),
            ("not checked", &self.unchecked),
            ("still open", &self.open),
        ];
        for (kind, lines) in kinds {
            for line in lines {
                output::eprint(&format!("{kind}: {line}"));
            }
        }
    }
}

impl FinalCheck {
    /// Covers all hosts, and all spaces on all listed machines.
    pub(crate) fn new(dir: &Path, host_ssh: HostSsh) -> FinalCheck {
        FinalCheck {
            dir: dir.to_owned(),
            host_ssh,
            hosts: None,
            scope: Scope::default(),
            skips_machines: None,
            earlier: EarlierAccess::default(),
            findings: Findings::default(),
        }
    }

    /// For a command that changes the key or the rights of one space. `None` if no listed machine
    /// is concerned, or if another command checks later.
    pub fn of_space(dir: &Path, space: &str) -> Option<FinalCheck> {
        let has_no_machines = matches!(are_listed(dir), Ok(false));
        if has_no_machines || environment::value(IS_A_STEP).is_some() {
            return None;
        }
        let mut check = FinalCheck::new(dir, HostSsh::Tried);
        check.scope.space = Some(space.to_owned());
        Some(check)
    }

    /// For a command that takes no files to the machines, and needs no further ssh. Nothing in this
    /// process prompts from now on.
    pub fn without_visits(mut self) -> FinalCheck {
        ssh::never_prompt();
        self.scope.is_without_visits = true;
        self
    }

    /// Asks only the machines of these clients.
    pub(crate) fn only_machines_of(mut self, clients: BTreeSet<u32>) -> FinalCheck {
        self.scope.clients = Some(clients);
        self
    }

    /// Asks no machine. `why` completes "not checked: the client machines, because".
    pub(crate) fn skip_machines(&mut self, why: &'static str) {
        self.skips_machines = Some(why);
    }

    /// Call this before a change that replaces keys. Whoever can read now must read afterwards.
    pub fn note_access(mut self) -> FinalCheck {
        if let Ok(folder) = Folder::open(&self.dir) {
            self.earlier = machines::present_access(&folder, &self.scope);
        }
        self
    }

    /// Adds something that the command has seen to be so.
    pub(crate) fn add_checked(&mut self, what: String) {
        self.findings.checked.push(what);
    }

    /// Adds a step that is left to do, and makes the command fail.
    pub(crate) fn add_failure(&mut self, what: String) {
        self.findings.add_open(what, true);
    }

    /// Asks the hosts now. Call it when the command has no more changes for them.
    pub(crate) fn hosts(&mut self, folder: &Folder) -> Result<&Hosts> {
        let hosts = match self.hosts.take() {
            Some(hosts) => hosts,
            None => Hosts::ask(folder, self.host_ssh)?,
        };
        Ok(self.hosts.insert(hosts))
    }

    /// Tries the result, and prints the last lines. `is_target` names the machines to which the
    /// command was asked to take keys. An error in `so_far`, the result of the steps, is passed on.
    ///
    /// # Errors
    ///
    /// A step that the command was asked for has not taken effect.
    pub fn finish(
        mut self,
        is_target: impl Fn(&Machine) -> bool,
        so_far: Result<()>,
    ) -> Result<()> {
        let mut findings = match self.find(&is_target) {
            Ok(findings) => findings,
            Err(why) => Findings {
                unchecked: vec![format!("the result, because {why:#}")],
                has_failed: self.host_ssh == HostSsh::Required,
                ..Findings::default()
            },
        };
        findings.checked.splice(..0, self.findings.checked.drain(..));
        findings.open.append(&mut self.findings.open);
        findings.has_failed |= self.findings.has_failed;
        findings.print();
        // A closed stdout is no failure, and must not hide one.
        let is_harmless = |error: &anyhow::Error| error.is::<OutputClosed>();
        match so_far {
            Err(error) if !is_harmless(&error) => Err(error),
            _ if findings.has_failed => Err(CheckFailed.into()),
            so_far => so_far,
        }
    }

    fn find(&mut self, is_target: &dyn Fn(&Machine) -> bool) -> Result<Findings> {
        let (folder, mut findings) = (Folder::open(&self.dir)?, Findings::default());
        let is_required = self.host_ssh == HostSsh::Required;
        self.hosts(&folder)?.describe(folder.paths.dir(), is_required, &mut findings);
        match self.skips_machines {
            None => machines::check(&folder, &self.scope, &self.earlier, is_target, &mut findings),
            Some(why) => {
                if !matches!(are_listed(&self.dir), Ok(false)) {
                    findings.unchecked.push(format!("the client machines, because {why}"));
                }
            }
        }
        Ok(findings)
    }
}
