//! What the user's configuration of ssh says about one machine.
//!
//! An option on the command line beats the configuration, so our time-outs would override the
//! user's. `ssh -G` prints the settings in effect without connecting, and so shows what is unset.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

/// Each applies unless the user has set that option. A jump host may need many seconds for a login.
/// A machine that dies during a command is given up after three unanswered keep-alives.
pub(super) const DEFAULT_TIMEOUTS: [&str; 2] = ["ConnectTimeout=20", "ServerAliveInterval=15"];
/// What `ssh -G` prints for each of these while it is unset.
const UNSET_TIMEOUTS: [(&str, &str); 2] =
    [("connecttimeout", "none"), ("serveraliveinterval", "0")];

/// A machine as the user names it, and the options that belong to that name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Destination {
    pub(super) machine: String,
    /// The user, the port and the earlier hops that a `ProxyJump` gives for a jump host.
    pub(super) options: Vec<String>,
}

impl Destination {
    pub(super) fn of_machine(machine: &str) -> Destination {
        Destination { machine: machine.to_owned(), options: Vec::new() }
    }

    /// The last hop of a `ProxyJump`, which is a list of `[USER@]HOST[:PORT]`.
    fn of_last_hop(hops: &str) -> Destination {
        let mut options = Vec::new();
        let mut take = |name: &str, value: &str| options.push(format!("{name}={value}"));
        let mut rest = hops;
        if let Some((earlier, last)) = rest.rsplit_once(',') {
            take("ProxyJump", earlier);
            rest = last;
        }
        if let Some((user, host)) = rest.rsplit_once('@') {
            take("User", user);
            rest = host;
        }
        // An IPv6 address is in brackets, so no part of it parses as a port.
        if let Some((host, port)) = rest.rsplit_once(':')
            && port.parse::<u16>().is_ok()
        {
            take("Port", port);
            rest = host;
        }
        Destination { machine: rest.trim_matches(['[', ']']).to_owned(), options }
    }

    /// The arguments of ssh that come before a command. Of two equal options, the first wins.
    pub(super) fn arguments(&self, options: &[String]) -> Vec<String> {
        let options = options.iter().chain(&self.options);
        let options = options.flat_map(|option| ["-o", option.as_str()]);
        options.chain(["--", &self.machine]).map(str::to_owned).collect()
    }
}

/// The output of `ssh -G`, by the options' names in lower case.
pub(super) struct Settings(BTreeMap<String, String>);

impl Settings {
    /// Returns `None` if ssh refuses its configuration, or if `ssh` is not OpenSSH.
    pub(super) fn of(destination: &Destination) -> Option<Settings> {
        let mut ssh = Command::new("ssh");
        ssh.arg("-G").args(destination.arguments(&[])).stdin(Stdio::null());
        let ended = ssh.output().ok().filter(|ended| ended.status.success())?;
        Settings::parse(&String::from_utf8_lossy(&ended.stdout))
    }

    fn parse(printed: &str) -> Option<Settings> {
        let pairs = printed.lines().filter_map(|line| line.split_once(' '));
        let settings = Settings(pairs.map(|(name, value)| (name.into(), value.into())).collect());
        settings.get("controlmaster").is_some().then_some(settings)
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Those of [`DEFAULT_TIMEOUTS`] that the user has left to us.
    pub(super) fn timeouts(&self) -> Vec<String> {
        let all = DEFAULT_TIMEOUTS.into_iter().zip(UNSET_TIMEOUTS);
        let ours = all.filter(|(_, (name, unset))| self.get(name).is_none_or(|set| set == *unset));
        ours.map(|(option, _)| option.to_owned()).collect()
    }

    /// The socket of the user's own shared connection, which need not be open.
    pub(super) fn users_socket(&self) -> Option<&str> {
        self.get("controlpath").filter(|path| *path != "none")
    }

    /// Whether any login opens the user's shared connection, and leaves it open for later commands.
    pub(super) fn keeps_connections(&self) -> bool {
        matches!(self.get("controlmaster"), Some("auto" | "autoask"))
            && self.get("controlpersist").is_some_and(|time| time != "no")
    }

    /// Hops with tokens such as `%h` are left to ssh, which alone can expand them.
    pub(super) fn jump_host(&self) -> Option<Destination> {
        let hops = self.get("proxyjump").filter(|hops| *hops != "none" && !hops.contains('%'));
        hops.map(Destination::of_last_hop)
    }

    /// Whether the `ProxyCommand` is another ssh. None of our options keeps that from asking for a
    /// password.
    pub(super) fn proxy_may_prompt(&self) -> bool {
        let mut words = self.get("proxycommand").unwrap_or_default().split_whitespace();
        words.find(|word| *word != "exec").is_some_and(|ssh| ssh.rsplit('/').next() == Some("ssh"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(lines: &str) -> Settings {
        Settings::parse(&format!("controlmaster false\n{lines}")).unwrap()
    }

    #[test]
    fn only_the_time_outs_that_the_user_has_not_set_are_added() {
        let unset = settings("connecttimeout none\nserveraliveinterval 0");
        assert_eq!(unset.timeouts(), DEFAULT_TIMEOUTS);
        let connect = settings("connecttimeout 60\nserveraliveinterval 0");
        assert_eq!(connect.timeouts(), ["ServerAliveInterval=15"]);
        assert!(settings("connecttimeout 0\nserveraliveinterval 300").timeouts().is_empty());
    }

    #[test]
    fn each_form_of_a_jump_host_is_understood() {
        for (hops, arguments) in [
            ("gate", "-- gate"),
            ("[10.0.0.9]:2222", "-o Port=2222 -- 10.0.0.9"),
            ("[fd00::22]", "-- fd00::22"),
            ("ann@corp@[fd00::1]:22", "-o User=ann@corp -o Port=22 -- fd00::1"),
            ("a,bob@b:1,c", "-o ProxyJump=a,bob@b:1 -- c"),
        ] {
            let jump_host = settings(&format!("proxyjump {hops}")).jump_host().unwrap();
            assert_eq!(jump_host.arguments(&[]).join(" "), arguments);
        }
        assert_eq!(settings("proxyjump %r@gate").jump_host(), None);
    }

    #[test]
    fn only_a_proxy_that_is_ssh_may_prompt() {
        assert!(settings("proxycommand exec /usr/bin/ssh -W %h:%p gate").proxy_may_prompt());
        assert!(!settings("proxycommand cloudflared access ssh --hostname %h").proxy_may_prompt());
        assert!(!settings("").proxy_may_prompt());
    }
}
