//! Renews the certificates that kubeadm skips while etcd is external, so that none of them ends
//! before the API server's. The unit `difato-kubeadm-certificates` runs this.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use cluster_folder::files::read_text;
use serde_json::json;
use tempfile::NamedTempFile;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode;

use super::manifest::Manifest;
use super::programs::{processes_named, retry, run};
use super::{API_SERVER_MANIFEST, configuration, system};

const TRIGGERS: [&str; 2] =
    ["difato-kubeadm-certificates.path", "difato-kubeadm-certificates.timer"];

/// kubeadm's name of each certificate, and its file. The way back needs the peer's.
const CERTIFICATES: [(&str, &str); 4] = [
    ("etcd-server", "etcd/server.crt"),
    ("etcd-peer", "etcd/peer.crt"),
    ("etcd-healthcheck-client", "etcd/healthcheck-client.crt"),
    ("apiserver-etcd-client", "apiserver-etcd-client.crt"),
];

pub(super) fn set_enabled(enabled: bool) -> Result<()> {
    for unit in TRIGGERS {
        system::set_enabled(unit, enabled)?;
        system::systemctl(&[if enabled { "start" } else { "stop" }, unit])?;
    }
    Ok(())
}

pub(crate) fn renew_certificates() -> Result<()> {
    // A kubeadm that cannot reach the cluster renews the same files, and takes no lock.
    retry(|| {
        ensure!(processes_named("kubeadm")?.is_empty(), "another kubeadm is still running");
        Ok(())
    })?;
    let api_server = Manifest::read(Path::new(API_SERVER_MANIFEST))?;
    let client = api_server.flag("--etcd-certfile").map(Path::new);
    let folder = client.and_then(Path::parent).context("the API server has no --etcd-certfile")?;
    if !folder.join("etcd/ca.key").exists() {
        println!("etcd's authority has no key on this machine, so kubeadm renews nothing for etcd");
        return Ok(());
    }
    let wanted = end_of(&folder.join("apiserver.crt"))?;
    for (name, file) in CERTIFICATES {
        let file = folder.join(file);
        if file.exists() && end_of(&file)? < wanted {
            renew(name, folder, &api_server)?;
        }
    }
    Ok(())
}

fn renew(name: &str, folder: &Path, api_server: &Manifest) -> Result<()> {
    let with_configuration = local_configuration(api_server).and_then(|file| {
        run("kubeadm", &["certs", "renew", name, "--config", &file.path().to_string_lossy()], "")
    });
    let said = with_configuration.or_else(|why| {
        eprintln!("renewing {name} with kubeadm's defaults: {why:#}");
        let folder = format!("--cert-dir={}", folder.display());
        run("kubeadm", &["certs", "renew", name, &folder, "--kubeconfig=/nonexistent"], "")
    })?;
    println!("{}", said.trim());
    Ok(())
}

/// The cluster's configuration without `etcd.external`. It has the validity and the kind of keys.
fn local_configuration(api_server: &Manifest) -> Result<NamedTempFile> {
    let mut cluster = configuration::read()?;
    cluster.as_object_mut().context("there is no ConfigMap kubeadm-config")?.remove("etcd");
    // Without these, kubeadm looks for a default route and for a container runtime.
    let node = json!({
        "apiVersion": cluster["apiVersion"],
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": api_server.flag("--advertise-address")},
        "nodeRegistration": {"criSocket": "unix:///nonexistent"},
    });
    let mut file = NamedTempFile::new()?;
    writeln!(file, "{node}\n---\n{cluster}")?;
    Ok(file)
}

/// When the file's first certificate ends, since 1970.
pub(crate) fn end_of(path: &Path) -> Result<Duration> {
    let text = read_text(path)?;
    let body = text.split("-----").skip_while(|part| *part != "BEGIN CERTIFICATE").nth(1);
    let body: String = body.unwrap_or_default().split_whitespace().collect();
    let bytes = BASE64_STANDARD.decode(body).unwrap_or_default();
    let certificate = CertificateInner::<Raw>::from_der(&bytes).ok();
    let certificate = certificate.with_context(|| format!("{} is damaged", path.display()))?;
    Ok(certificate.tbs_certificate().validity().not_after.to_unix_duration())
}
