//! The cluster without faults that the paper's figures measure: a temporary one, or one that runs
//! already. Loads go in. Rows come out, and a caption that says what they were measured on.

use std::path::Path;

use anyhow::{Result, bail};
use cluster_tools::error::bad_input;
use cluster_tools::init::args::ApplicationName;
use cluster_tools::load::cpu::Meter;
use cluster_tools::load::group::{Group, Load};
use cluster_tools::load::payload::Shape;
use cluster_tools::load::rows::Row;
use cluster_tools::load::tally::CLUSTER;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use shared_registers::cluster::{Cluster, Paths, Wall};

use crate::caption::{self, Running};
use crate::platform::Platform;
use crate::slices;

pub(crate) struct Subject {
    group: Group,
    temporary: Option<TempCluster>,
    scenario: String,
    pub(crate) platform: Platform,
    /// The machine, and then the servers with their wall.
    pub(crate) caption: Vec<String>,
}

impl Subject {
    pub(crate) async fn start(wall: Wall, shapes: &[Shape]) -> Result<Subject> {
        let cluster = TempCluster::start(&Spec { wall, ..Spec::new(1, 1) }).await?;
        let config = &cluster.operator.cluster;
        shapes.iter().try_for_each(|shape| shape.check(config))?;
        let group = Group::connect(cluster.dir(), config, (0, 1), Meter::of(&cluster))?;
        let platform = Platform::here(cluster.supervisor.machine());
        let caption = caption::of_temporary(&cluster);
        let scenario = cluster.label(CLUSTER);
        Ok(Subject { group, temporary: Some(cluster), scenario, platform, caption })
    }

    pub(crate) async fn connect(dir: &Path, client: u32, shapes: &[Shape]) -> Result<Subject> {
        let paths = Paths::new(dir);
        let config = Cluster::load(&paths)?;
        if config.application != ApplicationName::EchoSized.name() {
            return Err(bad_input(format!(
                "{} sets application = \"{}\"; the paper's figures need \"echo-sized\"",
                paths.cluster_toml().display(),
                config.application
            )));
        }
        shapes.iter().try_for_each(|shape| shape.check(&config))?;
        let group = Group::connect(dir, &config, (client, 1), Meter::of_load())?;
        let platform = Platform::here(None);
        let Running { lines: caption, silent } = caption::of_running(dir, &config).await;
        if let Some(id) = silent.first() {
            bail!(
                "server {id} does not answer, but the paper's figures show a cluster without \
                 faults; see `difato status`, or measure it with `difato bench load`"
            );
        }
        Ok(Subject { group, temporary: None, scenario: CLUSTER.to_owned(), platform, caption })
    }

    /// Returns a row for each payload and load, by payload.
    pub(crate) async fn measure(&self, shapes: &[Shape], loads: &[Load]) -> Result<Vec<Row>> {
        let mut by_load = Vec::new();
        for load in loads {
            by_load.push(slices::measure(&self.group, shapes, *load).await?);
        }
        let tallies =
            (0..shapes.len()).flat_map(|shape| by_load.iter().map(move |all| &all[shape]));
        Ok(tallies.map(|tally| tally.row(&self.scenario)).collect())
    }

    pub(crate) async fn close(self) -> Result<()> {
        self.group.report_liars().await;
        drop(self.group);
        self.temporary.map_or(Ok(()), TempCluster::close)
    }
}
