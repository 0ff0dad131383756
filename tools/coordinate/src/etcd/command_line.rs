//! etcd's flags on the command line. Words go in, and flags with unchecked values come out.

use std::ffi::OsString;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches, value_parser};

use super::flags::{self, Flag, OLD_NAMES};

/// The flags that `--help` shows, each with the name of its value and its text.
const SHOWN: &[(&str, &str, &str)] = &[
    (
        "listen-client-urls",
        "ADDRESS",
        "Where to listen: HOST:PORT or a URL, or several with commas. Port 0 is any free port \
         [default: 127.0.0.1:2379]",
    ),
    (
        "advertise-client-urls",
        "URLS",
        "The URLs in the member list, with commas [default: where it listens]",
    ),
    ("listen-metrics-urls", "URLS", "Further addresses, only for metrics and health checks"),
    ("config-file", "FILE", "A configuration file of etcd (YAML)"),
    ("cert-file", "FILE", "Serve TLS with this certificate (PEM)"),
    ("key-file", "FILE", "The certificate's private key (PEM)"),
    (
        "trusted-ca-file",
        "FILE",
        "Admit only programs with a certificate from one of these authorities (PEM)",
    ),
    (
        "client-cert-auth",
        "BOOL",
        "Take the common name of a client certificate as the user. It needs --trusted-ca-file",
    ),
    ("auth-token-ttl", "SECONDS", "How long an unused token lasts [default: 300]"),
    ("max-txn-ops", "COUNT", "The most operations in a branch of a transaction [default: 128]"),
    (
        "watch-progress-notify-interval",
        "TIME",
        "How often an idle watch that asks for progress is told the revision [default: 5s]",
    ),
    (
        "log-level",
        "LEVEL",
        "debug logs each call, and error no slow ones [default: DIFATO_LOG, or info]",
    ),
    ("warning-unary-request-duration", "TIME", "Warn of calls that take longer [default: 300ms]"),
];

/// The flags of etcd that are on the command line.
pub(crate) struct EtcdFlags(pub(super) Vec<(Flag, OsString)>);

fn argument(flag: Flag) -> Arg {
    let arg = Arg::new(flag.name)
        .long(flag.name)
        .aliases(OLD_NAMES.into_iter().filter(|old| flags::renamed(old) == flag.name))
        .action(ArgAction::Append)
        .allow_negative_numbers(true)
        .value_parser(value_parser!(OsString));
    let arg = match flag.name {
        "listen-client-urls" => arg.long("listen").alias(flag.name),
        _ if flag.is_boolean => arg.num_args(0..=1).default_missing_value("true"),
        _ => arg,
    };
    match SHOWN.iter().enumerate().find(|(_, (name, ..))| *name == flag.name) {
        Some((order, &(_, value, help))) => arg.value_name(value).help(help).display_order(order),
        None => arg.hide(true).help("A flag of etcd; see docs/reference/etcd-settings.md"),
    }
}

impl Args for EtcdFlags {
    fn augment_args(command: Command) -> Command {
        command.args(flags::all().map(argument))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for EtcdFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let given = flags::all().flat_map(|flag| {
            let values = matches.get_many::<OsString>(flag.name).into_iter().flatten();
            values.map(move |value| (flag, value.clone()))
        });
        Ok(EtcdFlags(given.collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        Self::from_arg_matches(matches).map(|flags| *self = flags)
    }
}

/// Go also takes `-name` for `--name`. In the command line of `difato etcd`, this adds the dash.
pub fn with_two_dashes(words: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut words = Vec::from_iter(words);
    if words.get(1).is_some_and(|command| command == "etcd") {
        for word in words.iter_mut().take_while(|word| *word != "--") {
            let text = word.to_string_lossy();
            let name = text.strip_prefix('-').and_then(|rest| rest.split('=').next());
            if name.and_then(flags::find).is_some() {
                *word = OsString::from_iter(["-".as_ref(), word.as_os_str()]);
            }
        }
    }
    words
}
