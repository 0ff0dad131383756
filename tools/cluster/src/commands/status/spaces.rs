//! The spaces of the coordination service, as a table and as JSON.

use coordination::usage::Usage;
use serde::Serialize;

use crate::commands::status::tables::mib;
use crate::table::columns;

/// The table shows this many spaces: the fullest.
const SHOWN: usize = 10;

/// What `--json` prints of a space. The names are those of `difato space show --json`.
#[derive(Serialize)]
pub(super) struct Space {
    name: String,
    used_bytes: u64,
    bytes: u64,
    largest_share_bytes: u64,
    per_client: u64,
    drop_oldest: bool,
}

impl Space {
    pub(super) fn new((name, usage): (&str, Usage)) -> Space {
        Space {
            name: name.to_owned(),
            used_bytes: usage.space.used,
            bytes: usage.space.limit,
            largest_share_bytes: usage.share.used,
            per_client: usage.share.limit,
            drop_oldest: usage.drops_oldest,
        }
    }
}

/// A line for each of the first spaces. Without spaces, the text is empty.
pub(super) fn render(spaces: &[(String, Usage)]) -> String {
    let head = ["space", "used MiB", "limit MiB", "full", "largest share", "drops oldest"];
    let mut lines = vec![head.map(str::to_owned).to_vec()];
    for (name, Usage { space, share, drops_oldest }) in spaces.iter().take(SHOWN) {
        let [full, share] = [space, share].map(|fill| format!("{}%", fill.percent()));
        let drops = if *drops_oldest { "yes" } else { "no" }.to_owned();
        lines.push(vec![name.clone(), mib(space.used), mib(space.limit), full, share, drops]);
    }
    match spaces.len() {
        0 => String::new(),
        1..=SHOWN => columns(&lines),
        _ => columns(&lines) + "\nThese are the fullest spaces; --json has more.",
    }
}
