//! Tests of `cluster.toml`.

use super::*;

fn sample() -> String {
    let servers = (0..3)
        .map(|id| ServerAddresses {
            id,
            trusted: format!("127.0.1.{}:1", id + 1).parse().unwrap(),
            payload: format!("127.0.2.{}:1", id + 1).parse().unwrap(),
        })
        .collect();
    let cluster = Cluster::new(ClusterId([7; 32]), 1, 4, "log", servers);
    toml::to_string(&cluster).unwrap()
}

#[test]
fn a_description_comes_back_as_it_went() {
    let cluster = Cluster::parse(&sample()).unwrap();
    assert_eq!((cluster.f, cluster.n(), cluster.id()), (1, 3, ClusterId([7; 32])));
}

#[test]
fn servers_may_stand_in_any_order_and_be_given_by_name() {
    let text = sample().replace("127.0.2.1:1", "alpha.example:1");
    let (settings, tables) = text.split_once("[[server]]").unwrap();
    let mut tables: Vec<_> = tables.split("[[server]]").collect();
    tables.rotate_left(1);
    let cluster = Cluster::parse(&format!("{settings}[[server]]{}", tables.join("\n[[server]]")));
    let cluster = cluster.unwrap();
    assert_eq!(cluster.payload_addresses(), ["alpha.example:1", "127.0.2.2:1", "127.0.2.3:1"]);
    assert_eq!(toml::to_string(&cluster).unwrap(), text);
}

#[test]
fn words_may_be_in_upper_case() {
    let text = sample().replace("\"mac\"", "\"Signature\"").replace("\"process\"", "\"DISK\"");
    let text = text.replace(&"07".repeat(32), &"aB".repeat(32));
    let cluster = Cluster::parse(&text).unwrap();
    assert_eq!(cluster.id(), ClusterId([0xab; 32]));
    assert_eq!(cluster.client_auth, ClientAuth::Signature);
    assert_eq!(cluster.limits.durability, Durability::Disk);
}

#[test]
fn only_where_nothing_is_a_new_cluster_is_suggested() {
    let folder = tempfile::tempdir().unwrap();
    let paths = Paths::new(folder.path());
    let load = || Cluster::load(&paths).unwrap_err().0;
    assert!(load().contains("cluster init"));
    fs::create_dir(folder.path().join("lost+found")).unwrap();
    assert!(load().contains("cluster init"), "a new volume");
    fs::create_dir(paths.keys()).unwrap();
    assert!(!load().contains("init") && load().contains("put back"), "{}", load());
    fs::write(paths.cluster_toml(), b"f = \"\xff\"").unwrap();
    assert!(!load().contains("init") && load().contains("UTF-8"), "{}", load());
}

#[test]
fn e6_a_folder_with_other_keys_is_refused_but_its_text_can_be_read() {
    let folder = tempfile::tempdir().unwrap();
    let paths = Paths::new(folder.path());
    let command = format!("`difato migrate --dir {}`", folder.path().display());
    for line in ["", "guest_keys = 'fixed'", "guest_keys = 'Prepared'"] {
        let text = sample().replace("guest_keys = \"expiring\"", line);
        fs::write(paths.cluster_toml(), &text).unwrap();
        let error = Cluster::load(&paths).unwrap_err().0;
        assert!(error.contains(&command), "{line}: {error}");
        assert!(Cluster::parse(&text).is_ok(), "{line}");
    }
    fs::write(paths.cluster_toml(), sample().replace("expiring", "Expiring")).unwrap();
    Cluster::load(&paths).unwrap();
}

#[test]
fn a_line_whose_loss_would_weaken_a_promise_is_required() {
    let without = |text: &str, key: &str| Cluster::parse(&text.replace(key, &format!("# {key}")));
    let service = sample().replace("\"log\"", "\"coordination\"");
    for (text, key) in [(&sample(), "durability"), (&service, "change_cap_ms")] {
        assert!(without(text, key).unwrap_err().contains(&format!("`{key}`")), "{key}");
    }
    assert_eq!(without(&sample(), "change_cap_ms").unwrap().timing.change_cap_ms, 20_000);
}

#[test]
fn a_wrong_key_is_named() {
    let cases = [
        ("f = 1", "f = 40", "f = 40"),
        ("f = 1", "f = 2", "[[server]]"),
        ("f = 1", "g = 1", "g"),
        ("clients = 4", "clients = 0", "clients = 0"),
        ("clients = 4", "clients = \"x\"", "clients: "),
        ("clients = 4", "clients = -4", "clients: "),
        ("window = 4", "window = \"many\"", "window: "),
        ("f = 1", "f = ", "f: "),
        ("[timing]", "[timing", "line 8: "),
        ("window = 4", "window = 0", "window = 0"),
        ("window = 4", "windo = 64", ", windo: unknown field `windo`"),
        ("f = 1\n", "", "missing field `f`"),
        ("id = 0\n", "", ": missing field `id`"),
        ("host_down_ms = 50", "host_down_ms = 0", "host_down_ms = 0"),
        ("ring_bytes = 67108864", "ring_bytes = 1000000", "ring_bytes = 1000000"),
        ("id = 2", "id = 1", "[0, 1, 1]"),
        (":1\"", "\"", "trusted: `127.0.1.1`"),
        ("change_ms = 600", "change_ms = 60", "change_ms = 60"),
        ("resend_ms = 300", "resend_ms = 30000", "resend_ms = 30000"),
        ("spin_us = 0", "spin_us = 20000", "spin_us = 20000"),
    ];
    for (from, to, named) in cases {
        let text = sample().replacen(from, to, 1);
        assert_ne!(text, sample(), "{from} is not in the sample");
        let error = Cluster::parse(&text).unwrap_err();
        assert!(error.contains(named), "{to}: {error}");
    }
}
