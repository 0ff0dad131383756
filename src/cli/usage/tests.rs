use super::*;

fn complaint(line: &str) -> String {
    let words = Vec::from_iter(line.split(' ').map(String::from));
    let parsed = Cli::command().no_binary_name(true).try_get_matches_from(&words);
    sentence(parsed.expect_err(line), &words)
}

#[test]
fn a_typing_error_gets_a_suggestion() {
    for (line, end) in [
        ("stauts", "'stauts'; did you mean 'status'?"),
        ("LOCK", "did you mean 'lock'?"),
        ("watchd", "did you mean 'watch'?"),
        ("init c", "did you mean 'cluster init' or 'chat init'?"),
        ("lease grnat", "did you mean 'grant'?"),
        ("send --timout 5", "did you mean '--timeout'?"),
        ("cluster init c --application cordination", "did you mean 'coordination'?"),
        ("cluster up --dir c", "give <DIR> without --dir"),
        ("--dir c status", "put --dir after 'status'"),
        ("put key -x", "put -- before a value that begins with -"),
        ("bench --f 1 cost", "before the command 'cost'; put them after it"),
        ("bench --floor 20", "unexpected argument '20' found; add --help to see the usage"),
        ("zzzzzz", "add --help to see the usage"),
    ] {
        assert!(complaint(line).ends_with(end), "{line}: {}", complaint(line));
    }
}

#[test]
fn a_command_of_etcdctl_leads_to_ours() {
    for (line, ours) in [
        ("compact 7", "'difato forget'"),
        ("snapshot save file", "'difato backup'"),
        ("snapshot restore file", "'difato cluster restore'"),
        ("member list", "'difato status'"),
        ("cluster member add", "'difato cluster change'"),
    ] {
        assert!(complaint(line).contains(ours), "{line}: {}", complaint(line));
    }
    assert!(!complaint("chat member").contains("servers"));
}

#[test]
fn cluster_restore_needs_a_file_and_takes_the_flags_of_a_restore() {
    assert!(complaint("cluster restore --dir c").contains("not provided: <FILE>"));
    let line = "difato cluster restore monday --dir c --before 9 --yes --confirm-restore";
    Cli::command().try_get_matches_from(line.split(' ')).unwrap();
}

#[test]
fn the_users_words_are_repeated_exactly_and_on_one_line() {
    for (line, part) in [
        ("cluster init c --trusted fd00::1", "'fd00::1' for"),
        ("cluster init c --trusted a\n\nb", r"`a\x0a\x0ab` is neither"),
        ("a::b\n\n\x1b[2J", r"'a::b\x0a\x0a\x1b[2J'"),
        ("cluster init c --durability x\n\ny", "[possible values: process, disk]"),
    ] {
        assert!(complaint(line).contains(part), "{line}: {}", complaint(line));
    }
}

/// The full names of the commands in `--help` that fail a check.
fn commands_without(check: fn(&Command) -> bool) -> Vec<String> {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let (mut left, mut found) = (vec![&root], Vec::new());
    while let Some(command) = left.pop() {
        left.extend(command.get_subcommands().filter(|inner| !inner.is_hide_set()));
        if !command.is_subcommand_required_set() && !check(command) {
            found.push(command.get_bin_name().unwrap().replace("difato ", ""));
        }
    }
    found.sort();
    found
}

#[test]
fn every_command_with_results_has_json() {
    let has_json =
        |command: &Command| command.get_arguments().any(|a| a.get_long() == Some("json"));
    // These write only a log, a script or files.
    let without_results = [
        "client export",
        "client install",
        "client not-exported",
        "client setup",
        "client update",
        "cluster backups",
        "cluster change",
        "cluster finish-upgrade",
        "cluster fit",
        "cluster plan",
        "cluster replace-keys",
        "cluster restore",
        "cluster restore-keys",
        "cluster save-keys",
        "cluster seal",
        "completions",
        "guard",
        "guest-replica",
        "host-agent",
        "man",
        "migrate",
        "server backup",
        "server export",
        "server finish",
        "server install",
        "server prepare",
        "server run",
        "server switch",
        "server upgrade",
    ];
    assert_eq!(commands_without(has_json), without_results);
}

#[test]
fn every_command_reads_the_folder_and_the_client_from_the_environment() {
    let reads_them = |command: &Command| {
        command.get_arguments().all(|arg| match arg.get_long() {
            Some("dir") => arg.get_env() == Some(environment::DIR.as_ref()),
            Some("client") => arg.get_env() == Some(environment::CLIENT.as_ref()),
            _ => true,
        })
    };
    // Without flags, `bench` must start a temporary cluster, and these of `server` must use the
    // unit's folder. The dashboard shows a client's view only on request.
    assert_eq!(
        commands_without(reads_them),
        [
            "bench",
            "bench coordination",
            "bench load",
            "bench plot",
            "dashboard",
            "server backup",
            "server finish",
            "server install",
            "server prepare",
            "server switch"
        ]
    );
}

#[test]
fn every_command_and_argument_is_explained() {
    let is_explained = |command: &Command| {
        let mut shown = command.get_arguments().filter(|arg| !arg.is_hide_set());
        command.get_about().is_some() && shown.all(|arg| arg.get_help().is_some())
    };
    assert_eq!(commands_without(is_explained), [""; 0]);
}
