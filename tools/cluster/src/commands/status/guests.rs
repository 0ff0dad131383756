//! The table of each guest's wall, memory and disk, and a note on servers without a wall.

use crate::commands::status::tables::mib;
use crate::health::StatusReport;
use crate::health::walls::{Resource, SET_WALL, ServerWall, Source, WallKind, without_wall};
use crate::table::left_aligned;

const CLAIMED: &str = "\n(claimed: only the guest says so; check with \
    `systemctl status difato-server` on its machine)";

/// Both lists are by server id.
pub(super) fn render(walls: &[ServerWall], reports: &[StatusReport]) -> String {
    let mut lines = vec![["server", "wall", "memory MiB", "disk MiB"].map(str::to_owned).to_vec()];
    for (id, (wall, report)) in walls.iter().zip(reports).enumerate() {
        let resources = report.iter().flat_map(Resource::reported_by).map(cell);
        lines.push([id.to_string(), wall.to_string()].into_iter().chain(resources).collect());
    }
    let is_claimed =
        |wall: &ServerWall| wall.source == Source::Guest && wall.kind != WallKind::None;
    let legend = if walls.iter().any(is_claimed) { CLAIMED } else { "" };
    let open = without_wall(walls).map(|who| format!("\n{who} no wall: {SET_WALL}"));
    left_aligned(&lines) + legend + &open.unwrap_or_default()
}

fn cell(resource: Resource) -> String {
    match (resource.used, resource.limit.zip(resource.percent())) {
        // A guest without a wall does not measure its use.
        (None, _) | (Some(0), None) => "-".to_owned(),
        (Some(used), None) => mib(used),
        (Some(used), Some((limit, percent))) => {
            format!("{} of {} ({percent}%)", mib(used), mib(limit))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::walls::find;
    use crate::health::walls::tests::reporting;

    #[test]
    fn a_guest_that_names_no_wall_is_unknown_and_one_without_is_named() {
        let limited = [("wall", 1), ("memory_bytes", 1 << 20), ("memory_limit_bytes", 4 << 20)];
        let reports = [&[][..], &[("wall", 0)], &limited].map(|said| Ok(reporting(said)));
        let text = render(&find(&[], &reports), &reports);
        for words in ["\n0       unknown ", "(claimed)  1.0 of 4.0 (25%)  -\n", "\nserver 1 has no"]
        {
            assert!(text.contains(words), "{text}");
        }
    }
}
