//! `difato exporter`: serves `/metrics`, `/healthz` and `/readyz` until SIGINT or SIGTERM.

use anyhow::Result;
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse};
use axum::routing::get;
use local_web::Port;
use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
use tokio::sync::watch;

use super::limits::EXPORTER_INTERVAL;
use super::{Monitor, announce, metrics};
use crate::commands::monitor::args::ExporterArgs;
use crate::error::bad_input;
use crate::health::snapshot::Snapshot;
use crate::session::until_interrupted;

const INDEX: &str = "<!doctype html><title>DifATo exporter</title><h1>DifATo exporter</h1>\
    <p><a href=metrics>metrics</a>, <a href=healthz>healthz</a>, <a href=readyz>readyz</a>\n";

type Latest = State<watch::Receiver<Snapshot>>;

/// Runs `difato exporter`.
pub fn run(args: &ExporterArgs) -> Result<()> {
    until_interrupted(async {
        let (mut monitor, first) = Monitor::start(&args.dir).await?;
        let port = Port::bind(&args.listen).await.map_err(|why| bad_input(why.to_string()))?;
        let (publish, latest) = watch::channel(first);
        let router = Router::new()
            .route("/", get(Html(INDEX)))
            .route("/metrics", get(scrape))
            .route("/healthz", get("ok\n"))
            .route("/readyz", get(readiness))
            .with_state(latest);
        announce("/metrics, /healthz and /readyz", &port.origin(), args.json);
        tokio::spawn(port.serve(router));
        loop {
            publish.send_replace(monitor.next(EXPORTER_INTERVAL).await);
        }
    })
}

async fn scrape(latest: Latest) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], metrics::render(&latest.borrow()))
}

async fn readiness(latest: Latest) -> (StatusCode, String) {
    let now = latest.borrow();
    let code = if now.orders.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, now.verdict() + "\n")
}
