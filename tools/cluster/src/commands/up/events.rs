//! What `cluster up` tells the user. An event goes in, and a line of text or JSON comes out.

use std::path::Path;

use serde_json::{Value, json};
use shared_registers::cluster::Cluster;

use crate::local::first_commands::first_commands;
use crate::output;

/// Prints events without blocking.
#[derive(Clone, Copy)]
pub(super) struct Events {
    pub(super) json: bool,
}

impl Events {
    /// The cluster serves, with this many running processes.
    pub(super) fn serving(self, processes: usize, servers: usize) {
        let text = if processes == 2 * servers {
            format!("{servers} servers are up and serving ({processes} processes)")
        } else {
            format!("{processes} of {} processes are up, and serving", 2 * servers)
        };
        let object = json!({ "event": "serving", "servers": servers, "processes": processes });
        self.print(&object, &format!("{text}; Ctrl-C stops them"));
    }

    /// Shows a person what to try first.
    pub(super) fn suggest_commands(self, dir: &Path, cluster: &Cluster) {
        if !self.json && cluster.application == coordination::NAME {
            output::print_nonblocking("Try in another terminal:");
            first_commands(dir, cluster).lines().for_each(output::print_nonblocking);
        }
    }

    /// A problem goes to stderr in both formats.
    pub(super) fn problem(self, object: &Value, text: &str) {
        output::eprint_nonblocking(text);
        if self.json {
            output::print_nonblocking(&object.to_string());
        }
    }

    pub(super) fn stopped(self) {
        self.print(&json!({ "event": "stopped" }), "all processes stopped");
    }

    fn print(self, object: &Value, text: &str) {
        output::print_nonblocking(&if self.json { object.to_string() } else { text.into() });
    }
}
