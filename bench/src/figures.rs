//! `bench faulty` and `bench plot`: measure a cluster, return the rows, and draw the paper's figures.

use std::path::Path;

use anyhow::{Context, Result};
use cluster_tools::load::group::Load;
use cluster_tools::load::payload::Shape;
use cluster_tools::load::rows::{Row, render};
use cluster_tools::output;

use crate::args::{FaultyServers, FigureOptions};
use crate::platform::{Platform, RowOnPlatform};
use crate::plot::{self, Axis, Panel, Point, Series};
use crate::scale::{self, OUTSTANDING, Scale, Scaled};
use crate::subject::Subject;
use crate::{faulty, result_file};

/// Axes that several panels share.
const LATENCY: &str = "latency, median (µs)";
const THROUGHPUT: &str = "throughput (requests/s)";
const SHAPE: &str = "request / reply (bytes)";

/// Measures the payloads without faults, and with the program `faulty` if there is one. With a file
/// to `plot` into, measures more loads and draws everything. `scale` adds `bench scale`.
/// `running` names a cluster's folder and a client, to measure in place of a temporary cluster.
pub(crate) async fn measure(
    plot: Option<&Path>,
    faulty: Option<&Path>,
    scale: bool,
    running: Option<(&Path, u32)>,
    args: &FigureOptions,
) -> Result<Vec<RowOnPlatform>> {
    // Open the file first, so that a bad path fails before the measurement.
    let drawing = plot.map(result_file::open).transpose()?;
    let (mut rows, mut panels) = (Vec::new(), Vec::new());
    let faulty = faulty.map(faulty::program).transpose()?;
    let (wall, shapes) = (args.wall.into(), &args.measure.payloads);
    let (requests, warmup) = (args.measure.requests, args.warmup);
    let load = Load { requests, warmup, outstanding: 1 };
    let subject = match running {
        Some((dir, client)) => Subject::connect(dir, client, shapes).await?,
        None => Subject::start(wall, shapes).await?,
    };
    let (platform, caption) = (subject.platform.clone(), subject.caption.clone());
    let print = |rows: &[Row]| output::print(&format!("{}\n{}", caption.join(" "), render(rows)));
    let plain = subject.measure(shapes, &[load]).await?;
    print(&plain)?;
    panels.push(by_payload("Figure 3a: latency without faults", &plain));
    rows.extend(plain);
    let loads = OUTSTANDING.map(|outstanding| Load { requests, warmup, outstanding });
    let loaded = if plot.is_some() { subject.measure(shapes, &loads).await? } else { Vec::new() };
    subject.close().await?;
    if let Some(program) = &faulty {
        let wrong = faulty::measure(wall, program, args.faulty_servers, shapes, load).await?;
        print(&wrong)?;
        let title = match args.faulty_servers {
            FaultyServers::All => "Figure 3b: one proposal in ten of the sequencer is wrong",
            FaultyServers::One => "One faulty server: its first wrong proposal ends its term",
        };
        panels.push(by_payload(title, &wrong));
        rows.extend(wrong);
    }
    align(&mut panels);
    if plot.is_some() {
        print(&loaded)?;
        panels.push(against_throughput(shapes, &loaded));
        rows.extend(loaded);
    }
    // A picture travels without its table, and no emulator's figure may pass for one of KVM.
    if let Some((_, wall)) = rows.first().and_then(|row| row.scenario.split_once(", ")) {
        let all = panels.iter_mut().flat_map(|panel| &mut panel.series);
        all.for_each(|series| series.name += &format!(", {wall}"));
    }
    let mut rows = Vec::from_iter(rows.into_iter().map(|row| platform.attach(row)));
    if scale {
        let scale = scale::measure(requests, warmup).await?;
        panels.extend(scale_panels(&scale));
        // Those clusters always have the sandbox.
        let platform = Platform::here(None);
        rows.extend(scale.into_rows().map(|row| platform.attach(row)));
    }
    if let Some(file) = drawing {
        result_file::replace(file, &plot::render(&panels, &caption)?)
            .context("cannot write the figures")?;
        output::print(&format!("{} figures drawn", panels.len()))?;
    }
    Ok(rows)
}

/// Figures 3a and 3b: latency by payload, one request at a time.
fn by_payload(title: &str, rows: &[Row]) -> Panel {
    let series = ["median", "mean", "99 of 100 requests"].map(|name| {
        let points = rows.iter().enumerate().map(|(i, row)| {
            let y = match name {
                "median" => row.p50_us,
                "mean" => row.mean_us,
                _ => row.p99_us,
            };
            Point { x: i as f64, y, note: format!("{y:.0}") }
        });
        Series { name: name.to_owned(), points: points.collect() }
    });
    Panel {
        title: title.to_owned(),
        x: Axis::names(SHAPE, rows.iter().map(|row| row.payload.clone()).collect()),
        y: Axis::log("latency, one request at a time (µs)"),
        lines: false,
        series: series.into(),
    }
}

/// Gives panels the same vertical axis, to be compared.
fn align(panels: &mut [Panel]) {
    let points = panels.iter().flat_map(|panel| &panel.series).flat_map(|series| &series.points);
    let all: Vec<f64> = points.map(|point| point.y).collect();
    panels.iter_mut().for_each(|panel| panel.y.holds.clone_from(&all));
}

/// A line of throughput and latency, whose points are named.
fn line<'a>(name: String, rows: impl Iterator<Item = (&'a Row, usize)>) -> Series {
    let points = rows.map(|(row, name)| Point {
        x: row.requests_per_s,
        y: row.p50_us,
        note: name.to_string(),
    });
    Series { name, points: points.collect() }
}

fn against_throughput(shapes: &[Shape], rows: &[Row]) -> Panel {
    let series = shapes.iter().map(|shape| {
        let name = shape.to_string();
        let rows = rows.iter().filter(|row| row.payload == name);
        line(format!("{name} bytes"), rows.map(|row| (row, row.outstanding)))
    });
    let series = series.collect();
    Panel {
        title: "Throughput and latency; labels: outstanding requests".to_owned(),
        x: Axis::linear(THROUGHPUT),
        y: Axis::log(LATENCY),
        lines: true,
        series,
    }
}

/// The distinct values of `of` in the rows, in order of first appearance.
fn distinct<T: PartialEq>(rows: &[Scaled], of: impl Fn(&Scaled) -> T) -> Vec<T> {
    let mut kinds = Vec::new();
    for kind in rows.iter().map(of) {
        if !kinds.contains(&kind) {
            kinds.push(kind);
        }
    }
    kinds
}

fn scale_panels(scale: &Scale) -> Vec<Panel> {
    let Scale { faults, clients, payloads } = scale;
    let servers = distinct(faults, |scaled| scaled.n);
    let by_faults = servers.iter().map(|n| {
        let rows = faults.iter().filter(|scaled| scaled.n == *n);
        let name = format!("f = {} ({n} servers)", (n - 1) / 2);
        line(name, rows.map(|scaled| (&scaled.row, scaled.row.outstanding)))
    });
    let each = distinct(clients, |scaled| scaled.row.outstanding);
    let by_clients = each.iter().map(|outstanding| {
        let rows = clients.iter().filter(|scaled| scaled.row.outstanding == *outstanding);
        let name = format!("{outstanding} outstanding per client");
        line(name, rows.map(|scaled| (&scaled.row, scaled.row.clients)))
    });
    vec![
        Panel {
            title: "By faults tolerated; labels: outstanding requests".to_owned(),
            x: Axis::linear(THROUGHPUT),
            y: Axis::log(LATENCY),
            lines: true,
            series: by_faults.collect(),
        },
        Panel {
            title: "By clients; labels: number of clients".to_owned(),
            x: Axis::linear(THROUGHPUT),
            y: Axis::log(LATENCY),
            lines: true,
            series: by_clients.collect(),
        },
        by_size("Latency by request size", LATENCY, payloads, |scaled| scaled.row.p50_us),
        by_size("Payload ordered by request size", "throughput (MB/s)", payloads, |scaled| {
            scaled.row.payload_mb_per_s
        }),
        batches(faults),
        frames(faults, &servers),
    ]
}

/// A value by the size of the request.
fn by_size(title: &str, label: &str, rows: &[Scaled], of: fn(&Scaled) -> f64) -> Panel {
    let sizes = distinct(rows, |scaled| scaled.bytes);
    let series = distinct(rows, |scaled| scaled.row.outstanding).into_iter().map(|outstanding| {
        let rows = rows.iter().filter(|scaled| scaled.row.outstanding == outstanding);
        let points = rows.enumerate().map(|(i, scaled)| Point {
            x: i as f64,
            y: of(scaled),
            note: String::new(),
        });
        Series { name: format!("{outstanding} outstanding"), points: points.collect() }
    });
    let series = series.collect();
    let name = |bytes: &u32| match bytes {
        0..1024 => bytes.to_string(),
        // The largest is a header short of a whole number.
        _ if *bytes > (1 << 20) - 1024 => "1 Mi".to_owned(),
        _ => format!("{} Ki", bytes >> 10),
    };
    Panel {
        title: title.to_owned(),
        x: Axis::names("request (bytes)", sizes.iter().map(name).collect()),
        y: Axis::log(label),
        lines: true,
        series,
    }
}

fn batches(faults: &[Scaled]) -> Panel {
    let names = distinct(faults, |scaled| scaled.row.outstanding);
    let series = distinct(faults, |scaled| scaled.n).into_iter().map(|n| {
        let rows = faults.iter().filter(|scaled| scaled.n == n).enumerate();
        let points = rows.map(|(i, scaled)| Point {
            x: i as f64,
            y: scaled.orders_per_batch,
            note: String::new(),
        });
        Series { name: format!("{n} servers"), points: points.collect() }
    });
    let series = series.collect();
    Panel {
        title: "Batches".to_owned(),
        x: Axis::names("outstanding requests", names.iter().map(ToString::to_string).collect()),
        y: Axis::log("requests per PROPOSE (mean)"),
        lines: true,
        series,
    }
}

/// Frames for a batch, one request at a time, beside n².
fn frames(faults: &[Scaled], servers: &[usize]) -> Panel {
    let point = |(i, y): (usize, f64)| Point { x: i as f64, y, note: format!("{y:.1}") };
    let alone = faults.iter().filter(|scaled| scaled.row.outstanding == 1);
    let measured = alone.map(|scaled| scaled.frames_per_batch).enumerate().map(point);
    let squares = servers.iter().map(|n| (n * n) as f64).enumerate().map(point);
    Panel {
        title: "Records between hosts, one request at a time".to_owned(),
        x: Axis::names("servers", servers.iter().map(ToString::to_string).collect()),
        y: Axis::linear("records sent for a batch (mean)"),
        lines: true,
        series: vec![
            Series { name: "measured".to_owned(), points: measured.collect() },
            Series { name: "n²".to_owned(), points: squares.collect() },
        ],
    }
}
