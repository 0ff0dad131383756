//! The client machines of the operator's folder, as one sentence.

use std::path::Path;

use cluster_folder::machines::{FrontEnd, Machine, Machines};
use shared_registers::cluster::Paths;

/// The sentence names this many machines.
const SHOWN: usize = 12;

/// `None` if the folder lists no machine.
pub(super) fn describe(dir: &Path) -> Option<String> {
    let machines = match Machines::load_with_lost(&Paths::new(dir)) {
        Ok(machines) => machines,
        Err(why) => return Some(format!("{why:#}")),
    };
    let name = |Machine { name, client, front_end, .. }: &Machine| match front_end {
        Some(FrontEnd::Serving) => format!("{name} (client {client}, front end)"),
        Some(FrontEnd::Excluded) => format!("{name} (client {client}, front end shut out)"),
        _ => format!("{name} (client {client})"),
    };
    let shown = Vec::from_iter(machines.active().take(SHOWN).map(name)).join(", ");
    match machines.active().count() {
        0 => None,
        1..=SHOWN => Some(format!("client machines: {shown}")),
        all => Some(format!("client machines: {shown}, and {} more", all - SHOWN)),
    }
}
