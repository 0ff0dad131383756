//! Says a thing once for all servers that it concerns. A [`Finding`] for each server goes in, and
//! one clause or [`Warning`] for each kind of finding comes out.
//!
//! A finding's texts are templates with these marks:
//!
//! | mark | for one server | for several |
//! |---|---|---|
//! | `<servers>` | `server 1` | `servers 0, 1` |
//! | `<ids>` | `1` | `0, 1` |
//! | `<is\|are>` | `is` | `are` |
//! | `<figure>` | `7 ms` | `7 ms`, or `5 ms on server 0 and 7 ms on server 1` |
//!
//! Findings are of one kind if their plural forms are equal. Text from outside this program belongs
//! in a figure, where no marks are read.

use std::fmt;

use shared_registers::ids::ServerId;

use crate::health::warnings::Warning;

/// One fact about one server.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    pub(crate) server: ServerId,
    what: String,
    advice: String,
    /// One for each `<figure>`. Only one of the two templates has such marks.
    figures: Vec<String>,
}

impl Finding {
    pub(crate) fn new(server: ServerId, what: impl Into<String>) -> Finding {
        Finding { server, what: what.into(), advice: String::new(), figures: Vec::new() }
    }

    /// Adds the details, and what to do.
    pub(crate) fn advice(self, advice: impl Into<String>) -> Finding {
        Finding { advice: advice.into(), ..self }
    }

    /// Adds the value of the next `<figure>`.
    pub(crate) fn figure(mut self, figure: impl ToString) -> Finding {
        self.figures.push(figure.to_string());
        self
    }

    /// Equal for findings that one clause can state.
    pub(crate) fn kind(&self) -> String {
        inflect(&self.what, &[])
    }
}

/// The clause about this server alone.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&fill(&self.what, &[self]))
    }
}

/// One clause for each kind of finding.
pub(crate) fn clauses<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Vec<String> {
    let kinds = group_by(findings, |it| it.kind());
    kinds.iter().map(|kind| fill(&kind[0].what, kind)).collect()
}

/// The [`clauses`] in one line.
pub(crate) fn line<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> String {
    clauses(findings).join("; ")
}

/// One warning for each kind of finding.
pub(crate) fn warnings(findings: &[Finding]) -> Vec<Warning> {
    let kinds = group_by(findings, |it| it.kind());
    let warning =
        |kind: &Vec<&Finding>| Warning { what: fill(&kind[0].what, kind), advice: advice(kind) };
    kinds.iter().map(warning).collect()
}

/// The advice for findings of one kind. It names the servers only if they need different steps.
fn advice(kind: &[&Finding]) -> String {
    let groups = group_by(kind.iter().copied(), |it| inflect(&it.advice, &[]));
    let prefix = if groups.len() > 1 { "on <servers>, " } else { "" };
    let each = groups.iter().map(|group| fill(&format!("{prefix}{}", group[0].advice), group));
    Vec::from_iter(each).join("; ")
}

/// Collects the items with equal keys, in the order in which the keys first occur.
pub(crate) fn group_by<T, K: PartialEq>(
    items: impl IntoIterator<Item = T>,
    key_of: impl Fn(&T) -> K,
) -> Vec<Vec<T>> {
    let mut groups: Vec<(K, Vec<T>)> = Vec::new();
    for item in items {
        let key = key_of(&item);
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, group)) => group.push(item),
            None => groups.push((key, vec![item])),
        }
    }
    groups.into_iter().map(|(_, group)| group).collect()
}

/// Replaces all marks but `<figure>`.
pub(crate) fn inflect(template: &str, servers: &[ServerId]) -> String {
    let ids = Vec::from_iter(servers.iter().map(ServerId::to_string)).join(", ");
    let template = template.replace("<servers>", "<server|servers> <ids>").replace("<ids>", &ids);
    let mut text = String::new();
    for piece in template.split_inclusive('>') {
        match split_choice(piece) {
            Some((before, one, _)) if servers.len() == 1 => text.extend([before, one]),
            Some((before, _, several)) => text.extend([before, several]),
            None => text.push_str(piece),
        }
    }
    text
}

/// The three parts of `before<one|several>`.
fn split_choice(piece: &str) -> Option<(&str, &str, &str)> {
    let (before, choice) = piece.strip_suffix('>')?.rsplit_once('<')?;
    let (one, several) = choice.split_once('|')?;
    Some((before, one, several))
}

fn servers_of(findings: &[&Finding]) -> Vec<ServerId> {
    findings.iter().map(|it| it.server).collect()
}

/// Replaces all marks.
fn fill(template: &str, findings: &[&Finding]) -> String {
    let template = inflect(template, &servers_of(findings));
    let mut pieces = template.split("<figure>");
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for (index, piece) in pieces.enumerate() {
        text += &figure(index, findings);
        text += piece;
    }
    text
}

/// The value that all have, or else each value with its servers. An empty value is left out.
fn figure(index: usize, findings: &[&Finding]) -> String {
    let groups = group_by(findings.iter().copied(), |it| it.figures[index].clone());
    let place = if groups.len() > 1 { " on <servers>" } else { "" };
    let mut values = Vec::new();
    for group in &groups {
        let value = &group[0].figures[index];
        if !value.is_empty() {
            values.push(format!("{value}{}", inflect(place, &servers_of(group))));
        }
    }
    values.join(" and ")
}

#[cfg(test)]
mod tests {
    use client::admin::StatusError;

    use super::*;
    use crate::health::can_order;
    use crate::health::snapshot::Snapshot;
    use crate::health::snapshot::tests::of;

    /// Three servers with full disks, and with so many MiB of memory.
    fn small(memory: [u64; 3]) -> Snapshot {
        let counters = memory.map(|mebibytes| {
            [
                ("application_level", 1),
                ("application_capacity_bytes", 1 << 30),
                ("application_footprint_bytes", 0),
                ("application_data_bytes", 0),
                ("memory_capacity_bytes", mebibytes << 20),
                ("snapshots_fail", 1),
                ("disk_bytes", (1 << 20) - 130_000 + mebibytes * 100),
                ("disk_limit_bytes", 1 << 20),
            ]
        });
        of(counters.each_ref().map(|it| &it[..]))
    }

    #[test]
    fn the_verdict_on_three_small_servers_says_each_thing_once() {
        for memory in [[1024; 3], [1024, 900, 850]] {
            let now = small(memory);
            assert_eq!(
                now.verdict(),
                "this cluster orders requests, but not all of its servers are healthy: \
                 servers 0, 1, 2 cannot store snapshots (see their guests' logs); \
                 servers 0, 1, 2 are too small for a capacity of 1024MiB; \
                 the guests of servers 0, 1, 2 are close to their disk limit"
            );
            assert_eq!(
                now.margin(),
                "3 of 3 servers are active, but the cluster may stop unless you repair servers \
                 0, 1, 2"
            );
        }
    }

    #[test]
    fn figures_that_differ_share_one_remedy() {
        assert_eq!(
            small([1024, 900, 1024]).warnings[1].advice,
            "they use 97% of 1MiB on servers 0, 2 and 96% of 1MiB on server 1; raise `disk` in \
             their server.toml, and restart the servers one at a time"
        );
    }

    #[test]
    fn remedies_that_differ_name_their_servers() {
        let slow =
            |id, advice| Finding::new(ServerId(id), "<servers> <is|are> slow").advice(advice);
        let all = [slow(0, "restart <it|them>"), slow(1, "wait"), slow(2, "restart <it|them>")];
        assert_eq!(
            Vec::from_iter(warnings(&all).iter().map(Warning::to_string)),
            ["servers 0, 1, 2 are slow: on servers 0, 2, restart them; on server 1, wait"]
        );
    }

    #[test]
    fn each_error_is_given_once_and_is_no_template() {
        let odd = StatusError::Unreachable("<a|b> <figure>".to_owned());
        let reports = [StatusError::TimedOut, odd, StatusError::TimedOut].map(Err);
        assert_eq!(
            can_order(1, &reports).unwrap_err().to_string(),
            "0 of 3 servers are active, but 2 are needed: servers 0, 1, 2 do not answer: no answer \
             in time on servers 0, 2 and unreachable (<a|b> <figure>) on server 1"
        );
    }
}
