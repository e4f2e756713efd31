//! Validates a configuration file or an ACL file, and reports the resulting role, settings and
//! users.
//!
//! People share these reports, so no line of the file is quoted: a malformed line may contain a
//! password anywhere. The check does not test whether ports are free and does not read data files.

use std::io;
use std::path::Path;

use ringfort_acl::{DefaultChannels, Users};
use ringfort_config::{
    Config, ConfigError, ConfigLine, ConfigSource, LoadedConfig, Loader, is_first_word, read_file,
};
use ringfort_proxy::BackendKind;
use ringfort_resp::text::utf8::{BYTE_ORDER_MARK, readable, without_byte_order_mark};
use ringfort_server::os_error_text;

use super::input::failure;
use super::kind::first_word;
use super::report::{Damage, Report, counted, listed, quoted};

const CORRECT: &str =
    "Startup fails with this file. Fix the error and check again: only the first error is shown.";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Node,
    Sentinel,
    Proxy,
}

pub fn report(path: &Path) -> Report {
    let (role, loaded) = load(path);
    let mut report = Report::new(path, "a configuration file");
    let described = loaded.map_err(damage_of).and_then(|loaded| {
        report.warnings = ringfort_process::warnings(&loaded);
        warn_if_invalid_acl_file(path, &mut report);
        match role {
            Role::Node => describe_node(&loaded.config, &mut report),
            Role::Sentinel => describe_sentinel(&loaded, &mut report)?,
            Role::Proxy => describe_proxy(&loaded, &mut report)?,
        }
        describe_any(&loaded.config, &mut report);
        validate(&loaded.config, role, &mut report).map_err(|what| Damage::new(what, CORRECT))
    });
    report.damage = described.err();
    report
}

pub fn report_users(path: &Path) -> io::Result<Report> {
    let mut report = Report::new(path, "an ACL file");
    let text = read_file(path)?;
    match parse_acl_file(path, &text, Config::default().new_channels()) {
        Ok(users) => {
            describe_users(&users, &mut report);
            if let Err(faults) = parse_acl_file(path, &text, DefaultChannels::All) {
                let when = "With 'acl-pubsub-default allchannels' a server rejects this file";
                report.warnings.push(format!("{when}: {faults}"));
            }
        }
        Err(faults) => {
            let advice = "Startup and ACL LOAD reject this file. Fix these lines.";
            report.damage = Some(Damage::new(faults, advice));
        }
    }
    Ok(report)
}

/// Parses `text` as an ACL file with the parser that startup and ACL LOAD use. `path` is only for
/// error messages, and `channels` is the `acl-pubsub-default` to assume.
fn parse_acl_file(path: &Path, text: &[u8], channels: DefaultChannels) -> Result<Users, String> {
    Users::new(None).with_file(&path.to_string_lossy(), text, channels)
}

/// Adds a warning to the report if the file has only `user` lines but is not a valid `aclfile`. It
/// may be meant as one, and that syntax is stricter: no quotes, and the keyword in lower case.
fn warn_if_invalid_acl_file(path: &Path, report: &mut Report) {
    let Ok(text) = read_file(path) else { return };
    let lines = without_byte_order_mark(&text).split(|byte| *byte == b'\n');
    let words = lines.map(|line| first_word(line.trim_ascii()));
    let mut words = words.filter(|word| !matches!(word, [] | [b'#', ..]));
    if words.all(|word| word.eq_ignore_ascii_case(b"user"))
        && parse_acl_file(path, &text, Config::default().new_channels()).is_err()
    {
        let warning = "This file is not valid as an 'aclfile'. To check it as one, give it a name \
                       that ends in .acl.";
        report.warnings.push(warning.to_owned());
    }
}

/// Loads a configuration file and detects whether it is for a data node, a sentinel or a proxy. The
/// first line that a data node rejects decides, if it is a `sentinel` or `backend` line; it may be
/// in an included file. Otherwise the names `sentinel.conf` and `proxy.conf` select the role.
fn load(path: &Path) -> (Role, Result<LoadedConfig, ConfigError>) {
    let with = |mut loader: Loader| {
        loader.read_main_file(path)?;
        loader.finish_dry_run()
    };
    let as_node = with(Loader::new());
    let word = match &as_node {
        Err(ConfigError::Line { place, .. }) => first_word(&place.text).to_ascii_lowercase(),
        _ => Vec::new(),
    };
    match &word[..] {
        b"sentinel" => (Role::Sentinel, with(Loader::for_sentinel())),
        b"backend" => (Role::Proxy, with(Loader::for_proxy())),
        _ if path.ends_with("sentinel.conf") => (Role::Sentinel, with(Loader::for_sentinel())),
        _ if path.ends_with("proxy.conf") => (Role::Proxy, with(Loader::for_proxy())),
        _ => (Role::Node, as_node),
    }
}

/// Returns a directive's value as CONFIG GET shows it.
fn value(config: &Config, directive: &str) -> String {
    let (_, value) = config.get(&[directive]).pop().expect("the directive exists");
    String::from_utf8_lossy(&value).into_owned()
}

fn describe_node(config: &Config, report: &mut Report) {
    let value = |directive| value(config, directive);
    let place = match &config.replication.replicaof.0 {
        _ if config.cluster.cluster_enabled => {
            format!("cluster member, state in {}", value("cluster-config-file"))
        }
        Some((host, port)) => format!("a replica of {host}:{port}"),
        None => "a primary".to_owned(),
    };
    report.add("role", format!("node, {place}"));
    let (file, points) = (value("dbfilename"), value("save"));
    let when =
        if points.is_empty() { "only on request".to_owned() } else { format!("save {points}") };
    report.add("snapshots", format!("{file}, {when}"));
    let log = format!("{}, appendfsync {}", value("appenddirname"), value("appendfsync"));
    report.add("append-only", if config.persistence.appendonly { &log } else { "no" });
    let (maxmemory, policy) = (config.memory.maxmemory, value("maxmemory-policy"));
    let limit = match (maxmemory.percent(), maxmemory.bytes()) {
        (Some(percent), bytes) => {
            format!("{percent}% of the available memory ({bytes} bytes here), policy {policy}")
        }
        (None, 0) => "no limit".to_owned(),
        (None, bytes) => format!("{bytes} bytes, policy {policy}"),
    };
    report.add("maxmemory", limit);
    if config.tier.is_on() {
        report.add("tier", format!("{} bytes in {}", value("tier-size"), value("tier-dir")));
    }
}

fn describe_sentinel(loaded: &LoadedConfig, report: &mut Report) -> Result<(), Damage> {
    report.add("role", "sentinel, started with --sentinel");
    let machine = ringfort_sentinel::machine(loaded, 0, 0).map_err(damage_of)?;
    let monitored =
        machine.lines().into_iter().filter_map(|line| match (line.name, &line.words[..]) {
            ("monitor", [name, host, port, quorum]) => {
                let [name, host, port, quorum] = [name, host, port, quorum].map(|it| readable(it));
                Some(format!("{name} at {host}:{port}, quorum {quorum}"))
            }
            _ => None,
        });
    report.add_all("monitors", monitored);
    let advice =
        "A sentinel stores its state in this file. Make it writable for the sentinel's user.";
    ringfort_sentinel::check_file(&loaded.config).map_err(|what| Damage::new(what, advice))
}

fn describe_proxy(loaded: &LoadedConfig, report: &mut Report) -> Result<(), Damage> {
    report.add("role", "proxy, started with 'ringfort proxy'");
    let backends = ringfort_proxy::read_backends(&loaded.own_lines).map_err(|bad| {
        // An address may have been written as a URL, with a password.
        let words =
            bad.reason.split(' ').map(|word| if word.contains('@') { "'...'" } else { word });
        let reason = words.collect::<Vec<_>>().join(" ");
        match bad.at {
            Some(at) => damage_at(&loaded.own_lines[at].place, &reason),
            None => Damage::new(reason, CORRECT),
        }
    })?;
    let behind = match &backends.kind {
        BackendKind::Cluster(seeds) => {
            format!("a cluster, seeded from {}", counted(seeds.len() as u64, "node"))
        }
        BackendKind::Ring { servers, .. } => counted(servers.len() as u64, "server"),
        BackendKind::Groups { groups, .. } => counted(groups.len() as u64, "group"),
    };
    report.add("backends", behind);
    Ok(())
}

fn describe_any(config: &Config, report: &mut Report) {
    let ports = ["port", "tls-port", "unixsocket", "bind"].map(|name| (name, value(config, name)));
    let set = ports.iter().filter(|(_, value)| !matches!(&value[..], "" | "0"));
    report.add("listens on", listed(set.map(|(name, value)| format!("{name} {value}"))));
    report.add("directory", value(config, "dir"));
    let log = value(config, "logfile");
    report.add("log", if log.is_empty() { "standard output" } else { &log });
    describe_users(&config.users, report);
    if config.users.default_user().is_open() && !config.access.protected_mode {
        let open = "Anyone who can reach the port has access: there is no password, and \
             'protected-mode' is 'no'.";
        report.warnings.push(open.to_owned());
    }
}

fn describe_users(users: &Users, report: &mut Report) {
    let users = users.iter().map(|user| {
        let access = match () {
            () if !user.is_enabled() => "off",
            () if user.takes_any_password() => "no password",
            () => "password",
        };
        format!("{} ({access})", quoted(user.name()))
    });
    report.add("users", listed(users));
}

/// Runs startup's checks on a loaded configuration: a data node's worker count and cluster ports,
/// the listener and TLS settings, and whether the addresses can be bound.
fn validate(config: &Config, role: Role, report: &mut Report) -> Result<(), String> {
    if role == Role::Node {
        // 0 lets startup choose by the number of CPUs.
        let workers = config.threading.workers.max(1) as usize;
        ringfort_data::validate_workers(workers)?;
        validate_tier(config, report)?;
        if config.cluster.cluster_enabled {
            ringfort_control::validate_ports(config, workers)?;
        }
    }
    ringfort_process::validate_listeners(config)?;
    ringfort_process::probe_listeners(config)
}

fn validate_tier(config: &Config, report: &mut Report) -> Result<(), String> {
    config.tier.check()?;
    if !config.tier.is_on() {
        return Ok(());
    }
    // Startup has entered `dir` by then.
    let path = Path::new(&value(config, "dir")).join(config.tier.dir.as_path());
    if !path.is_dir() {
        return Err(format!("tier-dir {} is not a directory", path.display()));
    }
    // A running node's tier takes space that a restart frees, and the node may have another user.
    match ringfort_data::examine_tier(config, &path) {
        Ok(disk) => report.warnings.extend(disk.warnings),
        Err(problem) => report.warnings.push(format!("Startup would fail now: {problem}.")),
    }
    Ok(())
}

fn damage_of(error: ConfigError) -> Damage {
    match error {
        ConfigError::Line { place, reason } => damage_at(&place, &reason),
        ConfigError::Unreadable { path, error, place: Some(place) } => {
            damage_at(&place, &failure(&path, &error))
        }
        ConfigError::Unreadable { error, .. } => Damage::new(os_error_text(&error), CORRECT),
        ConfigError::AclFile(faults) => Damage::new(format!("invalid aclfile: {faults}"), CORRECT),
        ConfigError::LogFile { path, error } => {
            Damage::new(format!("cannot write the log file: {}", failure(&path, &error)), CORRECT)
        }
    }
}

fn damage_at(place: &ConfigLine, reason: &str) -> Damage {
    let mut at = format!("line {}", place.line);
    if let ConfigSource::File(path) = &place.source {
        at += &format!(" of {}", path.display());
    }
    if place.text.starts_with(BYTE_ORDER_MARK) {
        let advice = "Startup fails with this file. Remove the mark: it may only start a file.";
        return Damage::new(format!("{at} begins with a byte order mark"), advice);
    }
    let word = first_word(&place.text);
    // Do not print a word that is alone on its line: it may be a password that wrapped from the
    // previous line.
    let is_misspelt = word.len() < place.text.len()
        && word.iter().all(|byte| byte.is_ascii_lowercase() || b"-_.".contains(byte));
    if is_first_word(word) || is_misspelt {
        at += &format!(", {}", quoted(word));
    }
    // Drop the quoted ACL rule, because it may be a password.
    let fault = reason.rsplit_once("': ").filter(|_| word == b"user");
    Damage::new(format!("{at}: {}", fault.map_or(reason, |(_, fault)| fault)), CORRECT)
}
