//! `difato dashboard`: serves the page, and the cluster's state as `/state.json`.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use axum::routing::get;
use axum::{Json, Router};
use local_web::Site;
use tokio::sync::watch;
use tokio::time::Instant;

use super::limits::DASHBOARD_INTERVAL;
use super::view::View;
use super::{Monitor, announce};
use crate::error::bad_input;
use crate::monitor::args::DashboardArgs;
use crate::session::until_interrupted;

const FILES: [(&str, &str); 7] = [
    ("/", include_str!("page/index.html")),
    ("/style.css", include_str!("page/style.css")),
    ("/main.js", include_str!("page/main.js")),
    ("/dom.js", include_str!("page/dom.js")),
    ("/servers.js", include_str!("page/servers.js")),
    ("/charts.js", include_str!("page/charts.js")),
    ("/demo.js", include_str!("page/demo.js")),
];

/// Runs `difato dashboard`.
pub fn run(args: &DashboardArgs) -> Result<()> {
    until_interrupted(async {
        let mut dashboard = Dashboard::start(&args.dir, None).await?;
        let site = open(&args.listen).await?;
        announce("the dashboard", &site.origin(), args.json);
        tokio::spawn(site.serve(dashboard.router()));
        loop {
            dashboard.refresh().await;
        }
    })
}

/// Opens the page's port.
pub(crate) async fn open(address: &str) -> Result<Site> {
    Site::bind(address).await.map_err(|why| bad_input(why.to_string()))
}

/// Returns the latency that the demo's clients have seen since the last call.
pub(crate) type DemoLatency = Box<dyn FnMut() -> Option<Duration>>;

/// Keeps the page's state current.
pub(crate) struct Dashboard {
    monitor: Monitor,
    view: watch::Sender<View>,
    began: Instant,
    demo: Option<DemoLatency>,
}

impl Dashboard {
    /// Reads the cluster's folder, and asks the servers once.
    pub(crate) async fn start(dir: &Path, demo: Option<DemoLatency>) -> Result<Dashboard> {
        let (monitor, first) = Monitor::start(dir).await?;
        let mut view = View::new(demo.is_some());
        view.update(&first, Duration::ZERO, None);
        view.set_addresses(&monitor.settings.cluster);
        Ok(Dashboard { began: monitor.round_began, monitor, view: watch::Sender::new(view), demo })
    }

    /// The routes of the page.
    pub(crate) fn router(&self) -> Router {
        let view = self.view.subscribe();
        let state = move || async move { Json(view.borrow().clone()) };
        local_web::files(&FILES).route("/state.json", get(state))
    }

    /// Waits for the next round, and publishes it.
    pub(crate) async fn refresh(&mut self) {
        let snapshot = self.monitor.next(DASHBOARD_INTERVAL).await;
        let latency = match &mut self.demo {
            Some(measured) => measured(),
            None => snapshot.latency_us().map(Duration::from_micros),
        };
        self.view.send_modify(|view| {
            view.update(&snapshot, self.monitor.round_began - self.began, latency);
            view.set_addresses(&self.monitor.settings.cluster);
        });
    }
}
