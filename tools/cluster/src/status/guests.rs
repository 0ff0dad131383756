//! The table of each guest's wall, memory and disk, and a note on servers without a wall.

use super::mib;
use crate::health::StatusReport;
use crate::table::left_aligned;
use crate::walls::{Resource, ServerWall, Source, WallKind};

const CLAIMED: &str =
    "\n(claimed: only the guest says so; `systemctl status difato-server` on its machine tells)";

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
    left_aligned(&lines) + legend + &unprotected(walls)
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

fn unprotected(walls: &[ServerWall]) -> String {
    let open = walls.iter().enumerate().filter(|(_, wall)| wall.kind == WallKind::None);
    let who = match &Vec::from_iter(open.map(|(id, _)| id.to_string()))[..] {
        [] => return String::new(),
        [id] => format!("server {id} has"),
        ids => format!("servers {} have", ids.join(", ")),
    };
    format!(
        "\n{who} no wall: whoever breaks into a guest can read its host's keys; set `wall = \
         \"sandbox\"` in server.toml, and start with `difato server run`, which also takes `--guest`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::walls::{find, tests::reporting};

    #[test]
    fn an_old_guest_is_unknown_and_one_without_a_wall_is_named() {
        let limited = [("wall", 1), ("memory_bytes", 1 << 20), ("memory_limit_bytes", 4 << 20)];
        let reports = [&[][..], &[("wall", 0)], &limited].map(|said| Ok(reporting(said)));
        let text = render(&find(&[], &reports), &reports);
        for words in ["\n0       unknown ", "(claimed)  1.0 of 4.0 (25%)  -\n", "\nserver 1 has no"]
        {
            assert!(text.contains(words), "{text}");
        }
    }
}
