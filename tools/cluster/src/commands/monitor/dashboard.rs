//! `difato dashboard`: serves the operator's page, the cluster's state as `/state.json`, and with
//! `--client` the spaces and locks as `/api/service`. The demo shows that state on its own page.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use axum::routing::get;
use axum::{Json, Router};
use coordination::waiters::Waits;
use coordination_client::Coordination;
use local_web::Site;
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;

use super::limits::DASHBOARD_INTERVAL;
use super::service::Service;
use super::view::View;
use super::{Monitor, announce};
use crate::commands::monitor::args::DashboardArgs;
use crate::error::bad_input;
use crate::health::snapshot::Snapshot;
use crate::health::warnings::Warning;
use crate::health::{access, attention, liars, usage};
use crate::session::until_interrupted;
use crate::{environment, output};

/// What both pages use.
const SHARED: [(&str, &str); 4] = [
    ("/base.css", include_str!("page/base.css")),
    ("/dom.js", include_str!("page/dom.js")),
    ("/common.js", include_str!("page/common.js")),
    ("/charts.js", include_str!("page/charts.js")),
];
const OPERATOR: [(&str, &str); 4] = [
    ("/", include_str!("page/operator.html")),
    ("/operator.css", include_str!("page/operator.css")),
    ("/operator.js", include_str!("page/operator.js")),
    ("/service.js", include_str!("page/service.js")),
];

/// Runs `difato dashboard`.
pub fn run(args: &DashboardArgs) -> Result<()> {
    until_interrupted(async {
        let service = args.client.map(|client| Service::connect(&args.dir, client)).transpose()?;
        let client = service.as_ref().map(Service::client);
        let mut dashboard = Dashboard::start(&args.dir, Viewer::Operator(client)).await?;
        let site = open(&args.listen).await?;
        let url = if service.is_some() { site.url() } else { site.origin() };
        announce("the dashboard", &url, args.json);
        if let (Some(_), Some((_, port))) =
            (environment::value("SSH_CONNECTION"), site.origin().rsplit_once(':'))
        {
            output::eprint_nonblocking(&format!(
                "to open it from your own machine, log in with `ssh -L {port}:localhost:{port}`"
            ));
        }
        let service = service.map(|service| dashboard.service_router(service)).unwrap_or_default();
        tokio::spawn(
            site.serve(dashboard.router().merge(local_web::files(&OPERATOR)).merge(service)),
        );
        loop {
            dashboard.refresh().await;
        }
    })
}

/// Opens the page's port.
pub(crate) async fn open(address: &str) -> Result<Site> {
    Site::bind(address).await.map_err(|why| bad_input(why.to_string()))
}

/// Whom the page is for.
pub(crate) enum Viewer {
    /// With the client that reads spaces and locks, if there is one.
    Operator(Option<Coordination>),
    /// With a function that returns the latency that the demo's clients have seen since its last
    /// call.
    Demo(Box<dyn FnMut() -> Option<Duration>>),
}

/// Keeps the page's state current.
pub(crate) struct Dashboard {
    monitor: Monitor,
    viewer: Viewer,
    began: Instant,
    lies: liars::Memory,
    differences: Differences,
    view: watch::Sender<View>,
    waits: watch::Sender<Waits>,
}

/// The warnings about access. Reading the folder looks up host names, so no round waits for them.
#[derive(Default)]
struct Differences {
    found: Vec<Warning>,
    search: Option<JoinHandle<Vec<Warning>>>,
}

impl Differences {
    /// Takes the result of the last search if that has ended, and then begins the next one.
    async fn update(&mut self, dir: &Path, now: &Snapshot) {
        if let Some(search) = self.search.take_if(|search| search.is_finished()) {
            self.found = search.await.unwrap_or_default();
        }
        if self.search.is_none() {
            let (dir, reports) = (dir.to_owned(), now.reports.clone());
            self.search = Some(spawn_blocking(move || {
                let mut found = Vec::new();
                access::add_warnings(&mut found, &dir, &reports);
                found
            }));
        }
    }
}

impl Dashboard {
    /// Reads the cluster's folder, and asks the servers once.
    pub(crate) async fn start(dir: &Path, viewer: Viewer) -> Result<Dashboard> {
        let (monitor, first) = Monitor::start(dir).await?;
        let has_client = matches!(viewer, Viewer::Operator(Some(_)));
        let view = watch::Sender::new(View::new(matches!(viewer, Viewer::Demo(_)), has_client));
        let (began, waits) = (monitor.round_began, watch::Sender::default());
        let lies = liars::Memory::default();
        let differences = Differences::default();
        let mut dashboard = Dashboard { monitor, viewer, began, lies, differences, view, waits };
        dashboard.publish(&first).await;
        Ok(dashboard)
    }

    /// The routes that both pages need.
    pub(crate) fn router(&self) -> Router {
        let view = self.view.subscribe();
        let state = move || async move { Json(view.borrow().clone()) };
        local_web::files(&SHARED).route("/state.json", get(state))
    }

    fn service_router(&self, service: Service) -> Router {
        let (service, waits) = (Arc::new(Mutex::new(service)), self.waits.subscribe());
        let answer = move || async move {
            let mut service = service.lock().await;
            service.refresh().await;
            Json(service.view(&waits.borrow()))
        };
        Router::new().route("/api/service", get(answer))
    }

    /// Waits for the next round, and publishes it.
    pub(crate) async fn refresh(&mut self) {
        let now = self.monitor.next(DASHBOARD_INTERVAL).await;
        self.publish(&now).await;
    }

    async fn publish(&mut self, now: &Snapshot) {
        let (mut lies, mut seen_by_clients) = (liars::find(now), None);
        match &mut self.viewer {
            Viewer::Demo(measured) => seen_by_clients = measured(),
            Viewer::Operator(Some(client)) => {
                lies.extend(liars::told_to_client(&client.ignored().await.unwrap_or_default()));
                self.waits.send_replace(usage::waits(&now.reports));
            }
            Viewer::Operator(None) => {}
        }
        let lies = self.lies.update(now, lies, self.monitor.round_began.into_std());
        if matches!(self.viewer, Viewer::Operator(_)) {
            self.differences.update(&self.monitor.dir, now).await;
        }
        let cluster = &self.monitor.settings.cluster;
        let mut attention = attention::find(now, &lies, &self.monitor.dir, &cluster.servers);
        attention.extend(self.differences.found.iter().map(attention::Item::from));
        self.view.send_modify(|view| {
            view.update(now, self.monitor.round_began - self.began, seen_by_clients);
            view.set_addresses(cluster);
            view.set_findings(attention, &lies);
        });
    }
}
