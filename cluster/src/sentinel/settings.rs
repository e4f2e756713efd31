//! The subcommands that read and change settings at run time: SENTINEL SET for one primary,
//! SENTINEL CONFIG for the whole sentinel, and SENTINEL DEBUG for its intervals.
//!
//! Replies and error messages match Valkey 9.1.

use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::glob::{self, Case};
use ringfort_resp::text::number;

use super::Machine;
use super::action::{Action, Level};
use super::commands::{CommandEnv, check_plain, text};
use super::conf::{word_of, yes_or_no};
use super::own::{LocalSentinel, Periods};
use super::primary::Primary;

impl Machine {
    /// Handles `SENTINEL SET name option value …`.
    pub(super) fn set(
        &mut self,
        args: &Args,
        reply: &mut Reply,
        env: &CommandEnv,
    ) -> CommandResult {
        self.find(args)?;
        check_plain(args, 3, "SENTINEL SET")?;
        let (primary, own) = self.find_mut(args)?;
        let mut at = 3;
        while at < args.len() {
            let option = text(args.at(at));
            let is_rename = option.eq_ignore_ascii_case("rename-command");
            let count = if is_rename { 2 } else { 1 };
            if at + count >= args.len() {
                return Err(unknown_option("SENTINEL SET", &option));
            }
            let values: Vec<&[u8]> = (1..=count).map(|more| args.at(at + more)).collect();
            own.out.persist();
            primary.set(own, &option, &values, env)?;
            let is_secret = option.eq_ignore_ascii_case("auth-pass");
            let shown = if is_secret { b"******".to_vec() } else { values.join(&b' ') };
            let more = [format!(" {option} ").into_bytes(), shown].concat();
            primary.event(own, Level::Warning, "+set", &more);
            at += 1 + count;
        }
        reply.ok();
        Ok(())
    }

    /// Handles `SENTINEL CONFIG GET pattern …` and `SENTINEL CONFIG SET option value …`.
    pub(super) fn config(&mut self, args: &Args, reply: &mut Reply) -> CommandResult {
        if args.is(2, "set") && args.len() >= 5 {
            return self.set_config(args, reply);
        }
        if !args.is(2, "get") {
            return Err(Error::new(
                "ERR Only SENTINEL CONFIG GET <param> [<param> <param> ...] / SET <param> <value> [<param> <value> ...] \
                 are supported.",
            ));
        }
        let options = &self.own.options;
        let all = [
            ("resolve-hostnames", word_of(options.resolve_hostnames).to_vec()),
            ("announce-hostnames", word_of(self.own.names.are_shown).to_vec()),
            ("announce-ip", options.announce_ip.clone().into_bytes()),
            ("announce-port", options.announce_port.to_string().into_bytes()),
            ("sentinel-user", options.sentinel_user.clone()),
            ("sentinel-pass", options.sentinel_pass.clone()),
            ("loglevel", options.log_level.clone().into_bytes()),
        ];
        let is_asked = |name: &str| {
            let mut patterns = args.iter().skip(3);
            patterns.any(|pattern| glob::matches(pattern, name.as_bytes(), Case::Insensitive))
        };
        let asked: Vec<_> = all.iter().filter(|(name, _)| is_asked(name)).collect();
        reply.map(asked.len());
        for (name, value) in asked {
            reply.field(name).bulk(value);
        }
        Ok(())
    }

    /// Handles SENTINEL CONFIG SET atomically: either all options are applied or none.
    fn set_config(&mut self, args: &Args, reply: &mut Reply) -> CommandResult {
        const NAMES: [&str; 7] = [
            "announce-ip",
            "sentinel-user",
            "sentinel-pass",
            "resolve-hostnames",
            "announce-port",
            "announce-hostnames",
            "loglevel",
        ];
        const LEVELS: [&str; 5] = ["debug", "verbose", "notice", "warning", "nothing"];
        check_plain(args, 3, "SENTINEL CONFIG SET")?;
        let mut changes: Vec<(String, &[u8])> = Vec::new();
        for at in (3..args.len()).step_by(2) {
            let name = text(args.at(at));
            let known = NAMES.iter().any(|known| known.eq_ignore_ascii_case(&name));
            let wrong = |what: &str| Err(Error::text(format!("ERR {what}")));
            if !known {
                return wrong(&format!("Invalid argument '{name}' to SENTINEL CONFIG SET"));
            }
            let lower = name.to_ascii_lowercase();
            if changes.iter().any(|(earlier, _)| *earlier == lower) {
                return wrong(&format!("Duplicate argument '{name}' to SENTINEL CONFIG SET"));
            }
            let Some(bytes) = args.get(at + 1) else {
                return wrong(&format!("Missing argument '{name}' value"));
            };
            let value = text(bytes);
            let is_good = match lower.as_str() {
                "announce-ip" => str::from_utf8(bytes).is_ok(),
                "resolve-hostnames" | "announce-hostnames" => yes_or_no(&value).is_some(),
                "announce-port" => at_least(0, &value).is_some_and(|port| port <= 65535),
                "loglevel" => LEVELS.contains(&value.to_ascii_lowercase().as_str()),
                _ => true,
            };
            if !is_good {
                return wrong(&format!("Invalid value '{value}' to SENTINEL CONFIG SET '{name}'"));
            }
            changes.push((lower, bytes));
        }
        for (name, value) in changes {
            self.own.set(&name, value);
        }
        self.own.out.persist();
        reply.ok();
        Ok(())
    }

    /// Handles `SENTINEL DEBUG [name milliseconds …]`: lists the sentinel's intervals and timeouts,
    /// or sets the named ones.
    pub(super) fn debug(&mut self, args: &Args, reply: &mut Reply) -> CommandResult {
        if args.len() == 2 {
            let all = self.own.periods.all();
            reply.map(all.len());
            for (name, value) in all {
                reply.field(&name.to_ascii_uppercase()).bulk_int(*value as i64);
            }
            return Ok(());
        }
        for at in (2..args.len()).step_by(2) {
            let option = text(args.at(at));
            let mut all = self.own.periods.all();
            let period = all.iter_mut().find(|(name, _)| name.eq_ignore_ascii_case(&option));
            let (Some((_, period)), Some(value)) = (period, args.get(at + 1).map(text)) else {
                return Err(unknown_option("SENTINEL DEBUG", &option));
            };
            **period = at_least(1, &value).ok_or_else(|| {
                let text = format!("ERR Invalid argument '{value}' for SENTINEL DEBUG '{option}'");
                Error::text(text)
            })?;
        }
        reply.ok();
        Ok(())
    }
}

/// Parses `value` as an integer. Returns `None` if it is invalid or less than `min`.
fn at_least(min: i64, value: &str) -> Option<u64> {
    let value = number::parse_integer(value.as_bytes())?;
    (value >= min).then(|| value.try_into().ok())?
}

fn unknown_option(command: &str, option: &str) -> Error {
    Error::text(format!("ERR Unknown option or number of arguments for {command} '{option}'"))
}

impl Periods {
    /// Returns all of the sentinel's tunable intervals and timeouts with their names, in the order
    /// that SENTINEL DEBUG lists them.
    fn all(&mut self) -> [(&'static str, &mut u64); 13] {
        [
            ("info-period", &mut self.info),
            ("ping-period", &mut self.ping),
            ("ask-period", &mut self.ask),
            ("publish-period", &mut self.publish),
            ("default-down-after", &mut self.default_down_after),
            ("default-failover-timeout", &mut self.default_failover_timeout),
            ("tilt-trigger", &mut self.tilt_trigger),
            ("tilt-period", &mut self.tilt),
            ("slave-reconf-timeout", &mut self.replica_reconf_timeout),
            ("min-link-reconnect-period", &mut self.min_link_reconnect),
            ("election-timeout", &mut self.election_timeout),
            ("script-max-runtime", &mut self.script_max_runtime),
            ("script-retry-delay", &mut self.script_retry_delay),
        ]
    }
}

impl LocalSentinel {
    /// Applies one SENTINEL CONFIG SET option whose value has been validated.
    fn set(&mut self, name: &str, bytes: &[u8]) {
        let value = text(bytes);
        let is_on = yes_or_no(&value) == Some(true);
        let options = &mut self.options;
        match name {
            "announce-ip" => options.announce_ip = value,
            "announce-port" => options.announce_port = value.parse().unwrap_or(0),
            "resolve-hostnames" => options.resolve_hostnames = is_on,
            "announce-hostnames" => self.names.are_shown = is_on,
            "loglevel" => {
                options.log_level = value.to_ascii_lowercase();
                self.out.push(Action::SetLogLevel(options.log_level.clone()));
            }
            _ => {
                match name {
                    "sentinel-user" => options.sentinel_user = bytes.to_vec(),
                    _ => options.sentinel_pass = bytes.to_vec(),
                }
                // Reconnect to the other sentinels with the new credentials.
                self.peer_sentinels.values_mut().for_each(|peer| peer.link.close(&mut self.out));
            }
        }
    }
}

impl Primary {
    fn set(
        &mut self,
        own: &mut LocalSentinel,
        option: &str,
        values: &[&[u8]],
        env: &CommandEnv,
    ) -> CommandResult {
        let bytes = values[0];
        let value = &text(bytes);
        let name = option.to_ascii_lowercase();
        let bad =
            || Error::text(format!("ERR Invalid argument '{value}' for SENTINEL SET '{option}'"));
        let settings = &mut self.settings;
        match name.as_str() {
            "down-after-milliseconds" => {
                settings.down_after_ms = at_least(1, value).ok_or_else(bad)?
            }
            "failover-timeout" => {
                settings.failover_timeout_ms = at_least(1, value).ok_or_else(bad)?
            }
            "parallel-syncs" => {
                let count = at_least(1, value).ok_or_else(bad)?;
                settings.parallel_syncs = count.try_into().unwrap_or(u32::MAX);
            }
            "quorum" => {
                let quorum = at_least(1, value).ok_or_else(bad)?;
                settings.quorum = quorum.try_into().map_err(|_| bad())?;
            }
            "primary-reboot-down-after-period" | "master-reboot-down-after-period" => {
                settings.reboot_down_after_ms = at_least(0, value).ok_or_else(bad)?;
            }
            "notification-script" | "client-reconfig-script" => {
                if own.options.deny_scripts_reconfig {
                    return Err(Error::new(
                        "ERR Reconfiguration of scripts path is denied for security reasons. Check the \
                         deny-scripts-reconfig configuration directive in your Sentinel configuration",
                    ));
                }
                let notifies = name == "notification-script";
                if !bytes.is_empty() && !(env.is_executable)(bytes) {
                    let what = if notifies { "Notification" } else { "Client reconfiguration" };
                    let text = format!("ERR {what} script seems non existing or non executable");
                    return Err(Error::text(text));
                }
                match notifies {
                    true => settings.notification_script = bytes.to_vec(),
                    false => settings.client_reconfig_script = bytes.to_vec(),
                }
            }
            "auth-pass" | "auth-user" => {
                match name.as_str() {
                    "auth-pass" => settings.auth_pass = bytes.to_vec(),
                    _ => settings.auth_user = bytes.to_vec(),
                }
                self.disconnect(own);
            }
            "rename-command" => {
                if values.iter().any(|name| name.is_empty()) {
                    return Err(bad());
                }
                let from = bytes.to_ascii_lowercase();
                let to = values[1].to_vec();
                settings.renames.remove(&from);
                if !to.eq_ignore_ascii_case(&from) {
                    settings.renames.insert(from, to);
                }
            }
            _ => return Err(unknown_option("SENTINEL SET", option)),
        }
        Ok(())
    }
}
