use serde_json::json;

use super::configuration::{external, with_section};
use super::*;

const ETCD: &str = include_str!("etcd.yaml");

fn parse(text: &str) -> Manifest {
    Manifest::new(document::parse(text).unwrap()).unwrap()
}

#[test]
fn a_manifest_is_recognised_however_it_is_saved() {
    let running = parse(ETCD);
    let windows = format!("\u{feff}---\r\n{}", ETCD.replace('\n', "\r\n"));
    let windows = shared_registers::cluster::decode(windows.as_bytes()).unwrap();
    let json = document::parse(ETCD).unwrap().to_string();
    let split = ETCD.replace("    - etcd\n", "    - /usr/local/bin/etcd\n    args:\n");
    for text in [ETCD, &windows, &json, &split, &ETCD.replace("name=etcd0", "name=$(NODE)")] {
        assert_eq!(parse(text).difference(&running.words()), None, "{text}");
    }
}

#[test]
fn another_kind_of_pod_is_refused() {
    for (old, new, cause) in [
        ("hostNetwork: true", "hostNetwork: no", "network"),
        ("  hostNetwork", "  - name: backup\n  hostNetwork", "more than one"),
        ("- etcd\n", "- sh\n", "another program"),
        ("--snapshot-count=10000", "--wal-dir=/wal", "--wal-dir"),
        ("count=10000", "count=5", "other flags"),
    ] {
        let difference = parse(&ETCD.replace(old, new)).difference(&parse(ETCD).words());
        assert!(difference.unwrap().contains(cause), "{cause}");
    }
    for text in ["", "a", "[", "spec: 1", "a: &a 1\nb: *a", &"[".repeat(100)] {
        assert!(document::parse(text).and_then(Manifest::new).is_err(), "{text}");
    }
}

#[test]
fn paths_follow_the_innermost_mount() {
    let text = ETCD.replace(" path: /var/lib/etcd", " path: /mnt/from backup/");
    let manifest = parse(&text.replace("Path: /etc/kubernetes/pki/etcd", "Path: /var/lib/etcd/c"));
    let host = |path: &str| manifest.host_path(Path::new(path));
    assert_eq!(host("/var/lib/etcd"), Some("/mnt/from backup".into()));
    assert_eq!(host("/var/lib/etcd/c/ca.crt"), Some("/etc/kubernetes/pki/etcd/ca.crt".into()));
    assert_eq!(host("/var/lib/etcd2"), None);
}

#[test]
fn only_copies_that_the_kubelet_reads_are_stray() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name);
    for (name, text) in [("etcd.yaml", ETCD), (".etcd.yaml.swp", ETCD), ("README", "etcd: [")] {
        fs::write(path(name), text).unwrap();
    }
    assert_eq!(manifest::stray_copy(&path("etcd.yaml")).unwrap(), None);
    fs::write(path("old~"), ETCD).unwrap();
    assert_eq!(manifest::stray_copy(&path("etcd.yaml")).unwrap(), Some(path("old~")));
}

#[test]
fn a_pause_must_not_outlast_a_probe_that_the_alarm_fails() {
    let check = |path: &str, seconds| {
        let etcd_seconds = parse(&ETCD.replace("/livez", path)).seconds_under_alarm();
        let pod = Pod { etcd_seconds, api_server_seconds: Some(70), ..Pod::default() };
        pod.check_pause(Duration::from_secs(seconds)).map(|notes| notes.concat())
    };
    let older = "/health?exclude=NOSPACE&serializable=true";
    assert_eq!(check(older, 5).unwrap(), "");
    assert!(check(older, 69).unwrap().starts_with("The leading controller manager"));
    assert!(check(older, 70).unwrap_err().to_string().contains("failureThreshold"));
    assert!(check("/livez", 70).unwrap().contains("restart an API server"));
}

#[test]
fn the_shared_endpoint_is_not_the_address_of_one_machine() {
    let api_server = parse(
        "{metadata: {}, spec: {containers: [{command: [kube-apiserver, --etcd-cafile, a, \
         --etcd-certfile=b, --etcd-keyfile=c, '--etcd-servers=https://10.0.0.11:2379']}]}}",
    );
    let endpoints = ["https://127.0.0.1:2379"];
    let expected = json!({"endpoints": endpoints, "caFile": "a", "certFile": "b", "keyFile": "c"});
    assert_eq!(external(&parse(ETCD), &api_server).unwrap(), expected);
}

#[test]
fn only_the_section_changes_and_it_returns_in_the_current_version() {
    let before = "apiVersion: kubeadm.k8s.io/v1beta3\netcd:\n  local:\n    \
                  dataDir: '/a: #b'\n\n    \
                  extraArgs:\n      snapshot-count: \"5\"\nnetworking: # ours\n  dnsDomain: x\n";
    let section = |text: &str| document::parse(text).unwrap()["etcd"]["local"].clone();
    let local = section(before);
    assert_eq!(with_section(before, "local", &json!({})).unwrap(), before);
    let taken = with_section(before, "external", &json!({"caFile": "a"})).unwrap();
    assert!(section(&taken).is_null() && taken.ends_with("networking: # ours\n  dnsDomain: x\n"));
    assert_eq!(section(&with_section(&taken, "local", &local).unwrap()), local);
    let upgraded = with_section(&taken.replace("beta3", "beta4"), "local", &local).unwrap();
    assert_eq!(section(&upgraded)["extraArgs"], json!([{"name": "snapshot-count", "value": "5"}]));
    assert!(with_section("{etcd: {}}", "local", &local).is_err());
}

#[test]
fn the_fence_loses_no_data_and_gives_way_only_to_data() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    fs::create_dir_all(data.join("member/old")).unwrap();
    for _ in 0..2 {
        fence::raise(data).unwrap();
        assert!(fence::replace_with(data, &data.join("missing")).is_err());
        assert!(fence::stands(data));
    }
    for _ in 0..2 {
        fence::replace_with(data, &fence::kept(data)).unwrap();
    }
    fs::create_dir_all(fence::kept(data).join("older")).unwrap();
    assert!(fence::raise(data).is_err());
    assert!(fence::replace_with(data, &fence::kept(data)).is_err());
    assert!(data.join("member/old").exists() && fence::kept(data).join("older").exists());
}
