//! The `sentinel` lines of the configuration file, which hold both the operator's settings and the
//! sentinel's persistent state.
//!
//! The order of the lines does not matter: lines that others depend on are read first.

use std::collections::BTreeMap;

use ringfort_resp::text::plain::is_plain;
use ringfort_sort::ColdSort;

use super::Machine;
use super::address::{Address, is_ip};
use super::own::{LocalSentinel, Periods, SentinelOptions, SentinelOutput};
use super::primary::{PeerView, Primary};
use crate::id::NodeId;
use crate::random::Random;

/// An invalid configuration line: its index among the lines given, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadLine {
    pub at: usize,
    pub reason: String,
}

/// A `sentinel` line of the configuration file: the directive's name and its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    pub name: &'static str,
    pub words: Vec<Vec<u8>>,
}

impl Line {
    /// Returns all words after `sentinel`, as [`Machine::new`] takes them.
    pub fn into_words(self) -> Vec<Vec<u8>> {
        std::iter::once(self.name.as_bytes().to_vec()).chain(self.words).collect()
    }
}

/// The names of all `sentinel` directives, in the order in which new lines are written.
pub const NAMES: [&str; 23] = [
    "myid",
    "deny-scripts-reconfig",
    "resolve-hostnames",
    "announce-hostnames",
    "monitor",
    "down-after-milliseconds",
    "failover-timeout",
    "parallel-syncs",
    "notification-script",
    "client-reconfig-script",
    "auth-pass",
    "auth-user",
    "master-reboot-down-after-period",
    "config-epoch",
    "leader-epoch",
    "known-replica",
    "known-sentinel",
    "rename-command",
    "current-epoch",
    "announce-ip",
    "announce-port",
    "sentinel-user",
    "sentinel-pass",
];

/// Maps the alias of a `sentinel` directive to the name that is written to the file, which
/// sentinels of all versions can read. Other names are returned unchanged.
pub fn current_name(name: &str) -> &str {
    match name {
        "known-slave" => "known-replica",
        "primary-reboot-down-after-period" => "master-reboot-down-after-period",
        name => name,
    }
}

/// Returns the words of a `sentinel` line that say what it sets, without its value. Of two lines
/// with the same subject, the later one wins, or is an error if [`is_unique`].
pub fn subject(words: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let Some((name, arguments)) = words.split_first() else { return Vec::new() };
    let name = String::from_utf8_lossy(name).to_ascii_lowercase();
    let name = current_name(&name);
    let positions: &[usize] = match name {
        "known-replica" => &[0, 1, 2],
        "known-sentinel" => &[0, 3],
        "rename-command" => &[0, 1],
        _ if rank(name) == 0 => &[],
        _ => &[0],
    };
    let keys = positions.iter().filter_map(|at| arguments.get(*at).cloned());
    std::iter::once(name.into()).chain(keys).collect()
}

/// Returns the name of the primary that a `sentinel` line is about, if any.
pub fn monitored_name(words: &[Vec<u8>]) -> Option<Vec<u8>> {
    subject(words).into_iter().nth(1)
}

/// Returns the line that gives a [`subject`] the value which [`Machine::lines`] omits, if it has one.
pub fn unset_line(subject: &[Vec<u8>]) -> Option<Vec<Vec<u8>>> {
    let periods = Periods::default();
    let value = match str::from_utf8(subject.first()?).ok()? {
        "down-after-milliseconds" => decimal(periods.default_down_after),
        "failover-timeout" => decimal(periods.default_failover_timeout),
        "parallel-syncs" => b"1".to_vec(),
        "master-reboot-down-after-period" | "announce-port" => b"0".to_vec(),
        "deny-scripts-reconfig" => b"yes".to_vec(),
        "resolve-hostnames" | "announce-hostnames" => b"no".to_vec(),
        "notification-script"
        | "client-reconfig-script"
        | "auth-pass"
        | "auth-user"
        | "announce-ip"
        | "sentinel-user"
        | "sentinel-pass" => Vec::new(),
        _ => return None,
    };
    Some([subject, &[value]].concat())
}

/// Whether a configuration may have only one line with this [`subject`].
pub fn is_unique(subject: &[Vec<u8>]) -> bool {
    let names = ["monitor", "known-replica", "known-sentinel", "rename-command"];
    subject.first().is_some_and(|first| names.iter().any(|name| first == name.as_bytes()))
}

/// Returns the position of a `sentinel` directive in the order in which the configuration is
/// applied. Lower ranks are read first.
fn rank(name: &str) -> u8 {
    const FIRST: [&str; 9] = [
        "announce-ip",
        "announce-port",
        "deny-scripts-reconfig",
        "sentinel-user",
        "sentinel-pass",
        "current-epoch",
        "myid",
        "resolve-hostnames",
        "announce-hostnames",
    ];
    match name {
        "monitor" => 1,
        name if FIRST.contains(&name) => 0,
        _ => 2,
    }
}

pub(super) fn yes_or_no(word: &str) -> Option<bool> {
    match word.to_ascii_lowercase().as_str() {
        "yes" => Some(true),
        "no" => Some(false),
        _ => None,
    }
}

pub(super) fn word_of(value: bool) -> &'static [u8] {
    if value { b"yes" } else { b"no" }
}

/// Converts a word that must be text, such as a host or an ID.
fn text(word: &[u8]) -> Result<&str, &'static str> {
    str::from_utf8(word).map_err(|_| "Not UTF-8")
}

fn decimal(number: impl Into<u64>) -> Vec<u8> {
    let number: u64 = number.into();
    number.to_string().into_bytes()
}

/// Parses the leading integer of `word` like C's `atoi`, returning 0 if there is none.
fn number(word: &[u8]) -> i64 {
    let word = String::from_utf8_lossy(word);
    let digits = word.strip_prefix('-').unwrap_or(&word);
    let end = digits.bytes().position(|byte| !byte.is_ascii_digit()).unwrap_or(digits.len());
    let value: i64 = digits[..end].parse().unwrap_or(0);
    if digits.len() < word.len() { -value } else { value }
}

fn positive(word: &[u8]) -> Result<u64, String> {
    match number(word) {
        value @ 1.. => Ok(value as u64),
        _ => Err("negative or zero time parameter.".to_owned()),
    }
}

impl Machine {
    /// Creates a sentinel from its configuration. `lines` holds the words after `sentinel` on each
    /// line. `options` supplies the port and password, which other directives set. `is_executable`
    /// checks script paths. Equal seeds, lines and inputs produce equal actions. Two sentinels must
    /// not share a seed.
    pub fn new(
        lines: &[Vec<Vec<u8>>],
        options: SentinelOptions,
        seed: u64,
        now_ms: u64,
        is_executable: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Machine, BadLine> {
        let mut random = Random::new(seed);
        let id = random.id().to_string();
        let out = SentinelOutput::new(now_ms);
        let own = LocalSentinel { id, options, random, out, ..LocalSentinel::default() };
        let mut machine = Machine { own, primaries: BTreeMap::new() };
        let mut order: Vec<usize> = (0..lines.len()).collect();
        let name_of = |at: usize| {
            lines[at]
                .first()
                .map_or(String::new(), |name| String::from_utf8_lossy(name).to_lowercase())
        };
        order.cold_sort_by_key(|at| rank(&name_of(*at)));
        for at in order {
            let words: Vec<&[u8]> = lines[at].iter().map(Vec::as_slice).collect();
            let read = machine.read_line(&name_of(at), &words, is_executable);
            read.map_err(|reason| BadLine { at, reason })?;
        }
        machine.own.out.persist();
        for primary in machine.primaries.values() {
            let more = format!(" quorum {}", primary.settings.quorum);
            primary.event(&mut machine.own, super::Level::Warning, "+monitor", &more);
        }
        Ok(machine)
    }

    fn read_line(
        &mut self,
        name: &str,
        words: &[&[u8]],
        is_executable: &dyn Fn(&[u8]) -> bool,
    ) -> Result<(), String> {
        let unknown = || "Unrecognized sentinel configuration statement.".to_owned();
        if rank(name) == 0 {
            let [_, value] = *words else { return Err(unknown()) };
            return self.read_own(name, value);
        }
        if name == "monitor" {
            let [_, name, host, port, quorum] = *words else { return Err(unknown()) };
            let port = u16::try_from(number(port)).map_err(|_| "Invalid port number.")?;
            return self.add_primary(name, text(host)?, port, number(quorum));
        }
        if !NAMES.contains(&current_name(name)) {
            return Err(unknown());
        }
        let Some(primary) = words.get(1) else { return Err(unknown()) };
        let no_such = "No such master with specified name.";
        let primary = self.primaries.get_mut(*primary).ok_or(no_such)?;
        let own = &mut self.own;
        let settings = &mut primary.settings;
        match (current_name(name), &words[2..]) {
            ("down-after-milliseconds", [ms]) => settings.down_after_ms = positive(ms)?,
            ("failover-timeout", [ms]) => settings.failover_timeout_ms = positive(ms)?,
            ("parallel-syncs", [count]) => {
                settings.parallel_syncs = number(count).try_into().unwrap_or(0);
            }
            ("notification-script", [path]) if !path.is_empty() && !is_executable(path) => {
                return Err("Notification script seems non existing or non executable.".to_owned());
            }
            ("notification-script", [path]) => settings.notification_script = (*path).to_owned(),
            ("client-reconfig-script", [path]) if !path.is_empty() && !is_executable(path) => {
                return Err("Client reconfiguration script seems non existing or non executable."
                    .to_owned());
            }
            ("client-reconfig-script", [path]) => {
                settings.client_reconfig_script = (*path).to_owned();
            }
            ("auth-pass", [password]) => settings.auth_pass = (*password).to_owned(),
            ("auth-user", [user]) => settings.auth_user = (*user).to_owned(),
            ("master-reboot-down-after-period", [ms]) => {
                let ms = u64::try_from(number(ms)).map_err(|_| "negative time parameter.")?;
                settings.reboot_down_after_ms = ms;
            }
            ("config-epoch", [epoch]) => {
                primary.config_epoch = number(epoch).try_into().unwrap_or(0);
                own.current_epoch = own.current_epoch.max(primary.config_epoch);
            }
            ("leader-epoch", [epoch]) => {
                primary.voted_epoch = number(epoch).try_into().unwrap_or(0);
            }
            ("known-replica", [host, port]) => {
                let host = text(host)?;
                check_host(own, host)?;
                let port = number(port).try_into().map_err(|_| "Invalid port number.")?;
                if !primary.add_replica(own, Address::new(host, port)) {
                    return Err("Duplicate hostname and port for replica.".to_owned());
                }
            }
            // Ignore the old form, which has no ID.
            ("known-sentinel", [_, _]) => {}
            ("known-sentinel", [host, port, id]) => {
                let host = text(host)?;
                check_host(own, host)?;
                let port = number(port).try_into().map_err(|_| "Invalid port number.")?;
                let id = text(id)?;
                own.add_peer_sentinel(id, Address::new(host, port));
                if primary.peer_views.insert(id.to_owned(), PeerView::default()).is_some() {
                    return Err("Duplicate runid for sentinel.".to_owned());
                }
            }
            ("rename-command", [from, to]) => {
                let from = from.to_ascii_lowercase();
                if settings.renames.insert(from, (*to).to_owned()).is_some() {
                    return Err(
                        "Same command renamed multiple times with rename-command.".to_owned()
                    );
                }
            }
            _ => return Err(unknown()),
        }
        Ok(())
    }

    fn read_own(&mut self, name: &str, value: &[u8]) -> Result<(), String> {
        let own = &mut self.own;
        let choice = || {
            let wrong = format!("Please specify yes or no for the {name} options.");
            text(value).ok().and_then(yes_or_no).ok_or(wrong)
        };
        match name {
            "myid" if value.len() != NodeId::LENGTH || !text(value).is_ok_and(is_plain) => {
                return Err("Malformed Sentinel id in myid option.".to_owned());
            }
            "myid" => own.id = text(value)?.to_owned(),
            "current-epoch" => {
                let epoch = number(value).try_into().unwrap_or(0);
                own.current_epoch = own.current_epoch.max(epoch);
            }
            "announce-ip" => own.options.announce_ip = text(value)?.to_owned(),
            "announce-port" => own.options.announce_port = number(value).try_into().unwrap_or(0),
            "sentinel-user" => own.options.sentinel_user = value.to_owned(),
            "sentinel-pass" => own.options.sentinel_pass = value.to_owned(),
            "deny-scripts-reconfig" => own.options.deny_scripts_reconfig = choice()?,
            "resolve-hostnames" => own.options.resolve_hostnames = choice()?,
            "announce-hostnames" => own.names.are_shown = choice()?,
            _ => unreachable!("all directives of rank 0 are handled"),
        }
        Ok(())
    }

    pub(super) fn add_primary(
        &mut self,
        name: &[u8],
        host: &str,
        port: u16,
        quorum: i64,
    ) -> Result<(), String> {
        let quorum = u32::try_from(quorum).ok().filter(|quorum| *quorum > 0);
        let quorum = quorum.ok_or("Quorum must be 1 or greater.")?;
        if self.primaries.contains_key(name) {
            return Err("Duplicate master name.".to_owned());
        }
        // The name appears in line-based output: the log, INFO and hello messages.
        if name.iter().any(u8::is_ascii_control) {
            return Err("Control characters are not allowed in a master's name.".to_owned());
        }
        check_host(&self.own, host)?;
        let primary = Primary::new(&mut self.own, name, Address::new(host, port), quorum);
        self.primaries.insert(name.to_owned(), primary);
        Ok(())
    }

    /// Returns the `sentinel` lines to write to the configuration file.
    pub fn lines(&self) -> Vec<Line> {
        let mut lines = Vec::new();
        let mut add = |name: &'static str, words: &[&[u8]]| {
            lines.push(Line { name, words: words.iter().map(|word| (*word).to_owned()).collect() });
        };
        let LocalSentinel { id, options, names, periods, .. } = &self.own;
        add("myid", &[id.as_bytes()]);
        for (name, value, default) in [
            ("deny-scripts-reconfig", options.deny_scripts_reconfig, true),
            ("resolve-hostnames", options.resolve_hostnames, false),
            ("announce-hostnames", names.are_shown, false),
        ] {
            if value != default {
                add(name, &[word_of(value)]);
            }
        }
        for (name, primary) in &self.primaries {
            let settings = &primary.settings;
            let current = primary.current_address();
            // A host name that has never been resolved is written unchanged.
            let host = |address: &Address| match names.shown(address) {
                "" => address.host.as_bytes().to_vec(),
                host => host.as_bytes().to_vec(),
            };
            let quorum = decimal(settings.quorum);
            add("monitor", &[name, &host(current), &decimal(current.port), &quorum]);
            for (of, value, default) in [
                ("down-after-milliseconds", settings.down_after_ms, periods.default_down_after),
                (
                    "failover-timeout",
                    settings.failover_timeout_ms,
                    periods.default_failover_timeout,
                ),
                ("parallel-syncs", settings.parallel_syncs.into(), 1),
                ("master-reboot-down-after-period", settings.reboot_down_after_ms, 0),
            ] {
                if value != default {
                    add(of, &[name, &decimal(value)]);
                }
            }
            for (of, value) in [
                ("notification-script", &settings.notification_script),
                ("client-reconfig-script", &settings.client_reconfig_script),
                ("auth-pass", &settings.auth_pass),
                ("auth-user", &settings.auth_user),
            ] {
                if !value.is_empty() {
                    add(of, &[name, value]);
                }
            }
            add("config-epoch", &[name, &decimal(primary.config_epoch)]);
            add("leader-epoch", &[name, &decimal(primary.voted_epoch)]);
            for replica in &primary.replicas {
                // The promoted replica has swapped places with the old primary.
                let address = match &replica.process.address {
                    address if address == current => &primary.process.address,
                    address => address,
                };
                add("known-replica", &[name, &host(address), &decimal(address.port)]);
            }
            for id in primary.peer_views.keys() {
                let Some(peer) = self.own.peer_sentinels.get(id) else { continue };
                let port = decimal(peer.address.port);
                add("known-sentinel", &[name, &host(&peer.address), &port, id.as_bytes()]);
            }
            for (from, to) in &settings.renames {
                add("rename-command", &[name, from, to]);
            }
        }
        add("current-epoch", &[&decimal(self.own.current_epoch)]);
        for (name, value) in [
            ("announce-ip", options.announce_ip.as_bytes()),
            ("sentinel-user", options.sentinel_user.as_slice()),
            ("sentinel-pass", options.sentinel_pass.as_slice()),
        ] {
            if !value.is_empty() {
                add(name, &[value]);
            }
        }
        if options.announce_port > 0 {
            add("announce-port", &[&decimal(options.announce_port)]);
        }
        lines
    }
}

fn check_host(own: &LocalSentinel, host: &str) -> Result<(), String> {
    if is_ip(host) || own.options.resolve_hostnames && is_plain(host) {
        return Ok(());
    }
    Err("Can't resolve instance hostname.".to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_resp::args::OwnedArgs;
    use ringfort_resp::{Protocol, Reply};

    use super::*;
    use crate::sentinel::{Action, CommandEnv};

    fn read(text: &str) -> Result<Machine, BadLine> {
        let words = |line: &str| line.split(' ').map(Vec::from).collect();
        let lines: Vec<Vec<Vec<u8>>> = text.lines().map(words).collect();
        read_words(&lines)
    }

    fn read_words(lines: &[Vec<Vec<u8>>]) -> Result<Machine, BadLine> {
        Machine::new(lines, SentinelOptions::default(), 1, 0, &|path| path == b"/good")
    }

    fn written(machine: &Machine) -> String {
        let lines = machine.lines().into_iter().map(|line| line.into_words().join(&b' '));
        lines.map(|line| String::from_utf8(line).unwrap() + "\n").collect()
    }

    const ID: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

    #[test]
    fn lines_are_accepted_in_any_order() {
        let text = format!(
            "down-after-milliseconds m 1000\nknown-slave m 10.0.0.2 2\nknown-sentinel m 10.0.0.3 3 b\n\
             leader-epoch m 4\nconfig-epoch m 3\nrename-command m CONFIG secret\nauth-pass m x\n\
             monitor m 10.0.0.1 1 2\nmyid {ID}\ncurrent-epoch 5\nprimary-reboot-down-after-period m 7\n"
        );
        let machine = read(&text).map_err(|bad| bad.reason).unwrap();
        let expected = format!(
            "myid {ID}\nmonitor m 10.0.0.1 1 2\ndown-after-milliseconds m 1000\n\
             master-reboot-down-after-period m 7\nauth-pass m x\nconfig-epoch m 3\n\
             leader-epoch m 4\nknown-replica m 10.0.0.2 2\nknown-sentinel m 10.0.0.3 3 b\n\
             rename-command m config secret\ncurrent-epoch 5\n"
        );
        assert_eq!(written(&machine), expected);
        assert_eq!(written(&read(&expected).map_err(|bad| bad.reason).unwrap()), expected);
    }

    /// A sentinel configuration file written by any release must be read, with the same meaning, by
    /// all later ones.
    #[test]
    fn files_of_released_versions_are_read() {
        let file = include_str!("fixtures/ringfort_35cfc23.conf");
        let lines = file.lines().filter_map(|line| line.strip_prefix("sentinel "));
        let mut lines: Vec<&str> = lines.collect();
        let machine = read(&lines.join("\n")).map_err(|bad| bad.reason).unwrap();
        let written = written(&machine);
        let mut again: Vec<&str> = written.lines().collect();
        lines.sort_unstable();
        again.sort_unstable();
        assert_eq!(again, lines);
    }

    #[test]
    fn invalid_lines_are_reported() {
        for (line, reason) in [
            ("monitor m 10.0.0.1 1 0", "Quorum must be 1 or greater."),
            ("monitor m db 1 2", "Can't resolve instance hostname."),
            ("monitor m 10.0.0.1 70000 2", "Invalid port number."),
            ("monitor m 10.0.0.1", "Unrecognized sentinel configuration statement."),
            ("down-after-milliseconds m 5", "No such master with specified name."),
            ("down-after-milliseconds x 0", "negative or zero time parameter."),
            (
                "notification-script x /bad",
                "Notification script seems non existing or non executable.",
            ),
            ("monitor x 10.0.0.1 1 2", "Duplicate master name."),
            (
                "monitor x\u{b}y 10.0.0.1 1 2",
                "Control characters are not allowed in a master's name.",
            ),
            ("myid short", "Malformed Sentinel id in myid option."),
            ("nonsense", "Unrecognized sentinel configuration statement."),
            (
                "resolve-hostnames maybe",
                "Please specify yes or no for the resolve-hostnames options.",
            ),
        ] {
            let text = format!("monitor x 10.0.0.9 1 2\n{line}");
            let bad = read(&text).err().expect(line);
            assert_eq!((bad.at, bad.reason.as_str()), (1, reason), "{line}");
        }
        assert!(read("monitor m db 1 2\nresolve-hostnames yes").is_ok());
    }

    fn run(machine: &mut Machine, words: &[&[u8]]) {
        let args = OwnedArgs::new(words.iter().copied());
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, Protocol::Resp2);
        let env = CommandEnv { is_executable: &|_| true };
        assert!(machine.command(0, &args.args(), &mut reply, &env).is_ok());
    }

    /// Completes the sentinel's connections, and returns the first command that it sends.
    fn first_command(machine: &mut Machine) -> Vec<Vec<u8>> {
        machine.tick(1);
        loop {
            match machine.poll_action().expect("a command is sent") {
                Action::Connect { connection, .. } => {
                    machine.connected(1, connection, "10.0.0.9".parse().unwrap())
                }
                Action::Send { command, .. } => return command,
                _ => {}
            }
        }
    }

    fn word() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![0x20..0x7f_u8, 0x80..=0xff_u8], 5..12)
    }

    proptest! {
        /// Regression: names and credentials keep their bytes from the command that sets them,
        /// through a restart, to the AUTH that a node receives.
        #[test]
        fn names_and_credentials_are_bytes(
            name in word(), auth in word(), user in word(), password in word(),
        ) {
            let mut machine = read("").unwrap();
            run(&mut machine, &[b"SENTINEL", b"MONITOR", &name, b"10.0.0.1", b"1", b"1"]);
            run(&mut machine, &[b"SENTINEL", b"SET", &name, b"auth-user", &user]);
            run(&mut machine, &[b"SENTINEL", b"SET", &name, b"auth-pass", &password]);
            run(&mut machine, &[b"SENTINEL", b"SET", &name, b"rename-command", b"AUTH", &auth]);
            run(&mut machine, &[b"SENTINEL", b"CONFIG", b"SET", b"sentinel-user", &user]);
            run(&mut machine, &[b"SENTINEL", b"CONFIG", b"SET", b"sentinel-pass", &password]);
            let lines: Vec<_> = machine.lines().into_iter().map(Line::into_words).collect();
            let mut machine = read_words(&lines).unwrap();
            prop_assert!(machine.primaries.contains_key(&name));
            prop_assert_eq!(&machine.own.options.sentinel_user, &user);
            prop_assert_eq!(&machine.own.options.sentinel_pass, &password);
            prop_assert_eq!(first_command(&mut machine), vec![auth, user, password]);
        }
    }
}
