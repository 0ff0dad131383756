//! `tests/deploy/etcd-units` tests the steps that need systemd.

use std::path::Path;

use super::effective::Effective;
use super::{front_end, variables};
use crate::etcd::takeover::plan;
use crate::etcd::takeover::record::Record;
use crate::etcd::takeover::types::{Found, FrontEnd, Starter};

pub(super) fn found(data_dir: &Path) -> Found {
    Found {
        starter: Starter::Unit("etcd.service".into()),
        name: "a".into(),
        data_dir: data_dir.into(),
        client_urls: Vec::new(),
        access: Default::default(),
        settings: Vec::new(),
        warnings: Vec::new(),
        installed: Default::default(),
    }
}

fn read(arguments: &str, variables: &str) -> anyhow::Result<Effective> {
    let words = |text: &str| Vec::from_iter(text.split_whitespace().map(String::from));
    let mut settings = Effective::from_words(&words(arguments), &words(variables))?;
    settings.complete()?;
    Ok(settings)
}

#[test]
fn flags_and_variables_are_read_as_etcd_reads_them() {
    let flags = "-name a --pre-vote --name=b=c --enable-v2=false --discovery-password secret";
    let variables = "ETCD_MAX_TXN_OPS=7 ETCD_bcrypt_cost=5 WAL_DIR=/x ETCD_VERSION=3 ETCD_PROXY=";
    let pairs = read(flags, variables).unwrap().into_pairs();
    let lines = Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name} {value}")));
    let expected = [
        "advertise-client-urls http://localhost:2379",
        "data-dir b=c.etcd",
        "enable-v2 false",
        "listen-client-urls http://localhost:2379",
        "max-txn-ops 7",
        "name b=c",
        "pre-vote true",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn a_key_in_the_wrong_section_has_no_effect() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "trusted-ca-file: /ignored\r\nwatch-progress-notify-interval: 2000000000\r\n\
                client-transport-security: {key-file: /a, allowed-cn: [x, y], name: z}\r\n\
                peer-transport-security: {key-file: /b}\r\n";
    std::fs::write(&file, text).unwrap();
    let mut settings = Effective::from_file(file.path()).unwrap();
    assert_eq!(settings.get("trusted-ca-file"), None);
    assert_eq!(settings.name(), "default");
    assert_eq!(settings.get("key-file"), Some("/a"));
    assert_eq!(settings.get("peer-key-file"), Some("/b"));
    assert_eq!(settings.get("client-cert-allowed-cn"), Some("x,y"));
    // Without https://, etcd ignores the settings for TLS, which a front end would refuse.
    settings.complete().unwrap();
    assert_eq!(variables::check(&settings, false).unwrap(), [""; 0]);
}

#[test]
fn what_a_front_end_cannot_serve_is_refused() {
    for (flags, cause) in [
        ("grpc-proxy start", "not a member"),
        ("--proxy on", "proxy"),
        ("--experimental-enable-v2v3 /v2", "v2 API"),
        ("--auth-token jwt,priv-key=k", "JWT"),
        ("--force-new-cluster", "other members"),
        ("--from-the-future=1", "unknown flag --from-the-future;"),
        ("--listen-client-urls https://127.0.0.1:2379 --auto-tls", "--auto-tls"),
        ("--listen-client-urls unix://etcd:0", "Unix sockets"),
        ("--listen-metrics-urls http://127.0.0.1:81", "below 1024"),
        (
            "-listen-client-urls https://127.0.0.1:2379 -cert-file /dev/null -key-file /dev/null",
            "PEM",
        ),
    ] {
        let why =
            read(flags, "").and_then(|it| variables::check(&it, true)).unwrap_err().to_string();
        assert!(why.contains(cause) && why.contains("moving-from-etcd.md"), "{flags}: {why}");
    }
}

#[test]
fn plain_http_beyond_loopback_needs_its_flag_and_is_named_in_the_plan() {
    let settings =
        read("--listen-client-urls http://127.0.0.1:2379,http://0.0.0.0:2479", "").unwrap();
    let refusal = variables::check(&settings, false).unwrap_err().to_string();
    assert!(
        refusal.contains("0.0.0.0:2479") && refusal.contains("--allow-plain-http"),
        "{refusal}"
    );
    let notes = variables::check(&settings, true).unwrap();
    assert!(notes.len() == 1 && notes[0].contains("0.0.0.0:2479 has no TLS"), "{notes:?}");
}

#[test]
fn the_front_end_gets_copies_and_keeps_its_flags() {
    let settings = read(r#"--listen-client-urls https://127.0.0.1:2379 --key-file /a"\b"#, "");
    let front_end = FrontEnd {
        space: "k8s".into(),
        requires_auth: true,
        client_urls: Vec::new(),
        etcd_version: None,
        allows_plain_http: true,
    };
    let text = variables::text(&settings.unwrap(), &front_end);
    assert!(
        text.contains(r#"TAKEN_OVER_ARGS="--space=k8s --require-auth --allow-plain-http""#),
        "{text}"
    );
    assert!(text.contains(r#"ORIGINAL_KEY_FILE="/a\"\\b""#), "{text}");
    assert!(text.contains(r#"ETCD_KEY_FILE="/run/difato-etcd-certificates/key.pem""#), "{text}");
}

#[test]
fn a14_only_the_front_end_of_an_open_etcd_allows_anyone_and_the_plan_says_so() {
    let authority = "--trusted-ca-file /ca";
    for (flags, has_auth, is_open) in [
        ("--listen-client-urls https://10.0.0.1:2379".to_owned(), false, true),
        ("--listen-client-urls https://10.0.0.1:2379".to_owned(), true, false),
        ("--listen-client-http-urls http://[::]:2381".to_owned(), false, true),
        ("--listen-metrics-urls http://0.0.0.0:2381".to_owned(), false, false),
        (format!("--listen-client-urls https://0.0.0.0:2379 {authority}"), false, false),
        (
            format!("--listen-client-urls https://[::1]:2379,http://0.0.0.0:2479 {authority}"),
            false,
            true,
        ),
    ] {
        let settings = read(&flags, "").unwrap().into_pairs();
        let member = Found { settings, ..found(Path::new("/data")) };
        let members = vec![("a".into(), member.clone())];
        let record = Record { members, has_auth, ..Record::default() };
        let text = variables::text(&Effective::recorded(&member), &record.front_end());
        assert_eq!(text.contains("DIFATO_ALLOW_ANYONE=\"true\"\n"), is_open, "{flags}: {text}");
        let line = plan::about_open_ports(&record).unwrap_or_default();
        assert_eq!(line.contains("--allow-anyone"), is_open, "{flags}: {line}");
    }
}

#[test]
fn the_front_end_advertises_its_own_url_first_and_each_other_once() {
    let settings = read("--advertise-client-urls http://b:2379", "").unwrap();
    let client_urls = Vec::from(["a", "b", "c", "a"].map(|host| format!("http://{host}:2379")));
    let front_end = FrontEnd {
        space: "etcd".into(),
        requires_auth: false,
        client_urls,
        etcd_version: None,
        allows_plain_http: false,
    };
    let text = variables::text(&settings, &front_end);
    let line = r#"ETCD_ADVERTISE_CLIENT_URLS="http://b:2379,http://a:2379,http://c:2379""#;
    assert!(text.contains(line), "{text}");
}

#[test]
fn the_front_end_reports_no_lower_version_than_etcd() {
    let settings = read("", "").unwrap();
    for (version, flags) in [("3.5.30", ""), ("3.7.1", ""), ("3.7.10", " --etcd-version=3.7.10")] {
        let front_end = FrontEnd {
            space: "etcd".into(),
            requires_auth: false,
            client_urls: Vec::new(),
            etcd_version: Some(version.into()),
            allows_plain_http: false,
        };
        let text = variables::text(&settings, &front_end);
        assert!(text.contains(&format!("TAKEN_OVER_ARGS=\"--space=etcd{flags}\"")), "{text}");
    }
}

#[test]
fn leftovers_of_an_attempt_by_hand_are_found() {
    let overriding = front_end::overriding;
    assert_eq!(overriding(" #ETCD_NAME=a\r\nDAEMON_ARGS=\"--memory-budget 1GiB\"\n"), None);
    assert_eq!(overriding("\tETCD_KEY_FILE = /a"), Some("ETCD_KEY_FILE"));
    assert_eq!(overriding("DAEMON_ARGS='--memory-budget=1GiB \\\n --space x'"), Some("--space"));
}
