//! Takes the rows of `bench rivals`, and returns tables and the panels of a plot. The tables are
//! aligned Markdown, so they suit a terminal and a page.

use cluster_tools::table::markdown;
use rivals::bench::{LoadResult, Measurement, Method};
use rivals::config::Protocol;
use serde::Serialize;
use shared_registers::cluster::ClientAuth;

use crate::hops::HOPS;
use crate::plot::{Axis, Panel, Point, Series};

const LEGEND: &str = "\
(1) and (64) are the clients; each has one empty request under way. Messages are per request.
Δ is the smallest that lost no epoch. The pause lasts from killing the leader to the next result.
Simplifications: a fixed set of servers, the clock of one machine, and none of PBFT's short cuts
(MACs, read-only requests, early replies).";

/// What follows from a protocol's design.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Profile {
    pub(super) protocol: &'static str,
    trusted: &'static str,
    /// Messages that follow each other from the request to its result.
    hops: usize,
    with_f_plus_1_faulty: &'static str,
}

impl Profile {
    pub(super) fn difato(auth: ClientAuth) -> Profile {
        Profile {
            protocol: if matches!(auth, ClientAuth::Mac) {
                "DifATo"
            } else {
                "DifATo (signatures)"
            },
            trusted: "all hosts and their network",
            hops: HOPS,
            with_f_plus_1_faulty: "nothing: clients can be told anything",
        }
    }

    pub(super) fn rival(protocol: Protocol) -> Profile {
        let (trusted, hops, with_f_plus_1_faulty) = match protocol {
            Protocol::StreamletCrash => (
                "all servers and the network",
                6,
                "crashed: one order, no progress; one liar: nothing",
            ),
            Protocol::StreamletByzantine => {
                ("signatures", 6, "nothing: clients can be told anything")
            }
            Protocol::Bft2f => ("signatures", 5, "no invented requests; fork* consistency"),
        };
        Profile { protocol: protocol.name(), trusted, hops, with_f_plus_1_faulty }
    }
}

/// One protocol at one `f`.
#[derive(Serialize)]
pub(crate) struct Comparison {
    #[serde(flatten)]
    pub(super) profile: Profile,
    pub(super) f: u16,
    #[serde(flatten)]
    pub(super) measured: Measurement,
}

fn profiles(rows: &[Comparison]) -> Vec<Profile> {
    rows.iter().filter(|row| row.f == rows[0].f).map(|row| row.profile).collect()
}

pub(super) fn render(rows: &[Comparison], method: Method) -> String {
    let head = |names: &str| vec![names.split(',').map(String::from).collect::<Vec<_>>()];
    let mut design = head("protocol,trusted,hops,with f + 1 faulty servers");
    for Profile { protocol, trusted, hops, with_f_plus_1_faulty: beyond } in profiles(rows) {
        design.push(vec![protocol.into(), trusted.into(), hops.to_string(), beyond.into()]);
    }
    let mut figures = head(
        "protocol,f,servers,Δ ms (1),messages (1),p50 ms (1),Δ ms (64),messages (64),\
         requests/s (64),pause ms",
    );
    let delta = |load: LoadResult| match load.delta_us {
        Some(micros) => (micros as f64 / 1e3).to_string(),
        None => "-".to_owned(),
    };
    for Comparison { profile, f, measured } in rows {
        let Measurement { servers, one_client, many_clients, pause_ms } = *measured;
        figures.push(vec![
            profile.protocol.to_owned(),
            f.to_string(),
            servers.to_string(),
            delta(one_client),
            format!("{:.1}", one_client.messages_per_request),
            format!("{:.2}", one_client.p50_us / 1e3),
            delta(many_clients),
            format!("{:.1}", many_clients.messages_per_request),
            format!("{:.0}", many_clients.requests_per_s),
            format!("{pause_ms:.0}"),
        ]);
    }
    let durability = if method.sync { "disk" } else { "process" };
    let (design, figures, time) = (markdown(&design), markdown(&figures), method.time.as_millis());
    format!(
        "{design}\n\n{figures}\n\nAt least {time} ms a load, durability {durability}.\n{LEGEND}"
    )
}

pub(super) fn panels(rows: &[Comparison]) -> Vec<Panel> {
    vec![
        panel(rows, "Latency, one client", "p50, ms", |m| m.one_client.p50_us / 1e3),
        panel(rows, "Rate, 64 clients", "requests/s", |m| m.many_clients.requests_per_s),
        panel(rows, "Messages, one client", "per request", |m| m.one_client.messages_per_request),
        panel(rows, "Pause when the leader dies", "mean, ms", |m| m.pause_ms),
    ]
}

fn panel(rows: &[Comparison], title: &str, unit: &str, value: fn(&Measurement) -> f64) -> Panel {
    let mut names: Vec<String> = rows.iter().map(|row| row.f.to_string()).collect();
    names.dedup();
    let series = profiles(rows).into_iter().map(|profile| {
        let of_protocol = rows.iter().filter(|row| row.profile.protocol == profile.protocol);
        let values = of_protocol.map(|row| value(&row.measured)).enumerate();
        let points = values.map(|(x, y)| Point { x: x as f64, y, note: String::new() }).collect();
        Series { name: profile.protocol.to_owned(), points }
    });
    let (x, mut y) = (Axis::names("f, the faulty servers tolerated", names), Axis::log(unit));
    // Five names make a tall legend.
    y.holds.extend(rows.iter().map(|row| 3.0 * value(&row.measured)));
    Panel { title: title.to_owned(), x, y, lines: true, series: series.collect() }
}
