//! The section `etcd` of kubeadm's ClusterConfiguration, in the ConfigMap `kubeadm-config`.
//!
//! With `etcd.local`, `kubeadm upgrade` needs etcd's pod, and writes its manifest anew. With
//! `etcd.external`, it leaves etcd alone.

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::super::types::unrecognised;
use super::document;
use super::manifest::Manifest;
use super::programs::{kubectl, retry};

const KEY: &str = "ClusterConfiguration";

/// What the section says before and after the take-over.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Sections {
    local: Value,
    external: Value,
}

impl Sections {
    /// There are none unless kubeadm's upgrades manage etcd. This changes nothing.
    pub(super) fn find(etcd: &Manifest, api_server: &Manifest) -> Result<Option<Sections>> {
        let configuration = read()?;
        if configuration.is_null() || configuration["etcd"]["external"].is_object() {
            return Ok(None);
        }
        let local = match &configuration["etcd"]["local"] {
            Value::Null => json!({"dataDir": super::DEFAULT_DATA_DIR}),
            local => local.clone(),
        };
        let external = external(etcd, api_server)?;
        set("external", &external, "--dry-run=server")?;
        Ok(Some(Sections { local, external }))
    }

    pub(super) fn make_external(&self) -> Result<()> {
        retry(|| set("external", &self.external, "--dry-run=none"))
    }

    pub(super) fn make_local(&self) -> Result<()> {
        retry(|| set("local", &self.local, "--dry-run=none"))
    }
}

/// All machines share the section, so it names loopback if etcd listens there.
pub(super) fn external(etcd: &Manifest, api_server: &Manifest) -> Result<Value> {
    let flag = |name: &str| {
        let missing = || unrecognised(format!("the API server's manifest has no {name}"));
        api_server.flag(name).ok_or_else(missing)
    };
    let is_loopback = |url: &&str| url.contains("//127.0.0.1:") || url.contains("//[::1]:");
    let mut endpoints: Vec<&str> = flag("--etcd-servers")?.split(',').collect();
    let mut listens = etcd.flag("--listen-client-urls").unwrap_or_default().split(',');
    if let (1, Some(loopback)) = (endpoints.len(), listens.find(is_loopback)) {
        endpoints = vec![loopback];
    }
    Ok(json!({
        "endpoints": endpoints,
        "caFile": flag("--etcd-cafile")?,
        "certFile": flag("--etcd-certfile")?,
        "keyFile": flag("--etcd-keyfile")?,
    }))
}

fn config_map() -> Result<Value> {
    kubectl(&["get", "configmap", "kubeadm-config", "--ignore-not-found"], "")
}

/// The ClusterConfiguration. It is null if the cluster has none.
pub(super) fn read() -> Result<Value> {
    document::parse(config_map()?["data"][KEY].as_str().unwrap_or_default())
        .context("cannot read the ConfigMap kubeadm-config")
}

/// Fails if somebody else changes the ConfigMap meanwhile.
fn set(kind: &str, section: &Value, dry_run: &str) -> Result<()> {
    let mut map = config_map()?;
    let Some(text) = map["data"][KEY].as_str() else { return Ok(()) };
    let changed = with_section(text, kind, section).map_err(|why| {
        unrecognised(format!("cannot change `etcd` in the ConfigMap kubeadm-config: {why}"))
    })?;
    if changed != text {
        map["data"][KEY] = changed.into();
        kubectl(&["replace", "--validate=false", "--filename=-", dry_run], &map.to_string())?;
    }
    Ok(())
}

/// Makes `etcd` of this kind, unless it is. All other lines stay as they are.
pub(super) fn with_section(text: &str, kind: &str, section: &Value) -> Result<String> {
    let mut expected = document::parse(text)?;
    ensure!(expected.is_object(), "it holds no {KEY}");
    if expected["etcd"][kind].is_object() {
        return Ok(text.into());
    }
    let mut section = section.clone();
    // An upgrade may have moved the configuration to v1beta4, where these are a list.
    let takes_mapping = expected["apiVersion"].as_str() < Some("kubeadm.k8s.io/v1beta4");
    if let Some(flags) = section["extraArgs"].as_object().filter(|_| !takes_mapping) {
        let list = flags.iter().map(|(name, value)| json!({"name": name, "value": value}));
        section["extraArgs"] = list.collect();
    }
    let block = format!("etcd:\n  {kind}: {section}");
    expected["etcd"] = json!({kind: section});

    let mut lines = text.lines();
    let mut changed: Vec<_> =
        lines.by_ref().take_while(|line| !line.starts_with("etcd:")).collect();
    changed.push(&block);
    changed.extend(lines.skip_while(|line| line.is_empty() || line.starts_with([' ', '#'])));
    let changed = changed.join("\n") + "\n";
    let is_right = document::parse(&changed).is_ok_and(|tree| tree == expected);
    ensure!(is_right, "it is not laid out as kubeadm writes it");
    Ok(changed)
}
