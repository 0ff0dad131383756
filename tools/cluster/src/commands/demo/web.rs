//! `difato demo --web`: a page that explains a temporary cluster, with clients and with buttons.

use std::time::Duration;

use anyhow::Result;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::{Value, json};
use shared_registers::ids::ServerId;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::faults::{Action, Faults, GuestState};
use super::traffic::{PAUSES_MS, Traffic};
use crate::commands::demo::args::DemoArgs;
use crate::commands::monitor::dashboard::{Dashboard, Viewer};
use crate::commands::monitor::limits::DEMO_ACTIONS;
use crate::commands::monitor::{announce, dashboard};
use crate::local::temp_cluster::{Spec, TempCluster};

const PAGE: [(&str, &str); 6] = [
    ("/", include_str!("page/index.html")),
    ("/style.css", include_str!("page/style.css")),
    ("/main.js", include_str!("page/main.js")),
    ("/servers.js", include_str!("page/servers.js")),
    ("/streams.js", include_str!("page/streams.js")),
    ("/demo.js", include_str!("page/demo.js")),
];
/// How often to look for processes that have ended.
const SUPERVISE_INTERVAL: Duration = Duration::from_secs(1);

/// A pressed button, and where its result goes.
type Press = (ServerId, Action, oneshot::Sender<Result<()>>);

/// What the handlers share. It does not hold the cluster, which must end with [`serve`].
#[derive(Clone)]
struct Shared {
    traffic: Traffic,
    guests: watch::Receiver<Vec<GuestState>>,
    presses: mpsc::Sender<Press>,
}

/// Serves until the future is dropped, which removes the cluster.
pub(super) async fn serve(args: &DemoArgs) -> Result<()> {
    let site = dashboard::open(&args.output.listen).await?;
    let cluster = TempCluster::start(&Spec {
        wall: args.wall(),
        ..Spec::new(usize::from(args.f), PAUSES_MS.len() as u32)
    })
    .await?;
    let traffic = Traffic::start(cluster.dir())?;
    let measured = traffic.clone();
    let latency = Box::new(move || measured.take_slowest());
    let mut dashboard = Dashboard::start(cluster.dir(), Viewer::Demo(latency)).await?;
    let mut faults = Faults::new(cluster);
    let (publish, guests) = watch::channel(faults.states());
    let (presses, mut pressed) = mpsc::channel(DEMO_ACTIONS);
    let router = Router::new()
        .route("/demo.json", get(state))
        .route("/api/guests/{id}/{action}", post(press))
        .with_state(Shared { traffic, guests, presses })
        .merge(dashboard.router())
        .merge(local_web::files(&PAGE));
    announce("the demo", &site.url(), args.output.json);
    let refresh = async {
        loop {
            dashboard.refresh().await;
        }
    };
    let obey = async {
        loop {
            let press = timeout(SUPERVISE_INTERVAL, pressed.recv()).await;
            faults.supervise();
            if let Ok(Some((id, action, result))) = press {
                // The page may have been closed.
                let _ = result.send(faults.apply(id, action));
            }
            publish.send_replace(faults.states());
        }
    };
    let ((), (), ()) = tokio::join!(site.serve(router), refresh, obey);
    Ok(())
}

async fn state(shared: State<Shared>) -> Json<Value> {
    Json(json!({"guests": *shared.guests.borrow(), "answered": shared.traffic.answered()}))
}

async fn press(
    shared: State<Shared>,
    Path((id, action)): Path<(u16, Action)>,
) -> (StatusCode, String) {
    let (result, done) = oneshot::channel();
    // A failure drops `result`, which is handled below.
    let _ = shared.presses.send((ServerId(id), action, result)).await;
    match done.await {
        Ok(Ok(())) => (StatusCode::OK, String::new()),
        Ok(Err(why)) => (StatusCode::CONFLICT, format!("{why:#}")),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "the demo is stopping".to_owned()),
    }
}
