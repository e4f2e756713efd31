//! CONFIG GET and CONFIG SET.
//!
//! A CONFIG SET with several pairs is atomic: it modifies a copy of the configuration, which the
//! caller installs only after it has applied the change successfully.

use ringfort_resp::text::glob::{Case, matches};

use super::directive::{DENY_LOADING, HIDDEN, IMMUTABLE, MULTI, PROTECTED, Reason};
use super::table::{directives, find};
use super::{Config, Directive};

/// The context of a CONFIG SET, which determines the directives it may change.
#[derive(Debug, Clone, Copy, Default)]
pub struct SetContext {
    /// The client connected through loopback or a Unix socket.
    pub local_client: bool,
    /// The dataset is still loading.
    pub loading: bool,
}

/// A validated CONFIG SET that has not been applied yet.
#[derive(Debug)]
pub struct ConfigChange {
    /// The configuration as it will be after the CONFIG SET.
    pub config: Config,
    /// The directives whose value differs from before.
    pub changed: Vec<&'static Directive>,
}

impl ConfigChange {
    /// Whether this CONFIG SET changes the value of the directive `name`.
    pub fn touches(&self, name: &str) -> bool {
        self.changed.iter().any(|directive| directive.name == name)
    }
}

/// The reason a CONFIG SET is rejected. Displays as the error reply without its leading `-`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", String::from_utf8_lossy(&self.reply()))]
pub enum SetError {
    Unknown { name: Vec<u8> },
    Failed { argument: Vec<u8>, reason: Reason },
    Loading,
}

impl SetError {
    /// The error reply without its leading `-`.
    pub fn reply(&self) -> Vec<u8> {
        match self {
            SetError::Unknown { name } => {
                let text = b"ERR Unknown option or number of arguments for CONFIG SET - '";
                [text, &name[..], b"'"].concat()
            }
            SetError::Failed { argument, reason } => {
                let text = b"ERR CONFIG SET failed (possibly related to argument '";
                [text, &argument[..], b"') - ", reason.as_bytes()].concat()
            }
            SetError::Loading => b"LOADING Redis is loading the dataset in memory".to_vec(),
        }
    }
}

impl Config {
    /// CONFIG GET: returns the names and values of the directives that match any of `patterns`. A
    /// glob also matches aliases, which are listed separately. An exact name is returned as the
    /// client spelled it.
    pub fn get<P: AsRef<[u8]>>(&self, patterns: &[P]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut found: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        let mut add = |name: &[u8], directive: &Directive| {
            if !found.iter().any(|(known, _)| known.eq_ignore_ascii_case(name)) {
                found.push((name.to_vec(), directive.show(self)));
            }
        };
        for pattern in patterns.iter().map(AsRef::as_ref) {
            if !is_pattern(pattern) {
                if let Some(directive) = find(pattern) {
                    add(pattern, directive);
                }
                continue;
            }
            let is_match = |name: &&str| matches(pattern, name.as_bytes(), Case::Insensitive);
            for directive in directives().filter(|directive| !directive.is(HIDDEN)) {
                directive.names().filter(is_match).for_each(|name| add(name.as_bytes(), directive));
            }
        }
        found
    }

    /// Validates the name-value `pairs` of a CONFIG SET. Returns the resulting configuration and
    /// the directives that changed, without modifying `self`.
    pub fn prepare<N: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        pairs: &[(N, V)],
        context: SetContext,
    ) -> Result<ConfigChange, SetError> {
        // Validate all names before any value, and report the first invalid name.
        let mut chosen: Vec<(&'static Directive, &'static str)> = Vec::with_capacity(pairs.len());
        for (name, _) in pairs {
            let name = name.as_ref();
            let failed = |reason: &'static str| {
                Err(SetError::Failed { argument: name.to_vec(), reason: reason.into() })
            };
            let directive = find(name).ok_or_else(|| SetError::Unknown { name: name.to_vec() })?;
            if directive.is(IMMUTABLE) {
                return failed("can't set immutable config");
            }
            let protected_allowed =
                self.access.enable_protected_configs.allows(context.local_client);
            if directive.is(PROTECTED) && !protected_allowed {
                return failed("can't set protected config");
            }
            if directive.is(DENY_LOADING) && context.loading {
                return Err(SetError::Loading);
            }
            let own_name = directive.names().find(|own| own.as_bytes().eq_ignore_ascii_case(name));
            let own_name = own_name.unwrap_or(directive.name);
            if chosen.iter().any(|(_, known)| *known == own_name) {
                return failed("duplicate parameter");
            }
            chosen.push((directive, own_name));
        }

        let mut config = self.clone();
        for (&(directive, name), (_, value)) in chosen.iter().zip(pairs) {
            set_one(&mut config, directive, value.as_ref())
                .map_err(|reason| SetError::Failed { argument: name.into(), reason })?;
        }
        config.settle();
        if chosen.iter().any(|(directive, _)| directive.name == "requirepass") {
            config.apply_requirepass();
        }
        let mut changed: Vec<&'static Directive> = Vec::new();
        for (directive, _) in chosen {
            let differs = directive.show(self) != directive.show(&config);
            if differs && !changed.iter().any(|known| known.name == directive.name) {
                changed.push(directive);
            }
        }
        Ok(ConfigChange { config, changed })
    }

    /// Sets all of `pairs` atomically. Returns the directives whose value changed.
    #[cfg(test)]
    pub fn set<N: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        pairs: &[(N, V)],
        context: SetContext,
    ) -> Result<Vec<&'static Directive>, SetError> {
        let change = self.prepare(pairs, context)?;
        *self = change.config;
        Ok(change.changed)
    }
}

fn set_one(config: &mut Config, directive: &Directive, value: &[u8]) -> Result<(), Reason> {
    // Unlike in a file, words are separated by exactly one space and quotes are not special.
    let words: Vec<Vec<u8>> = if !directive.is(MULTI) {
        vec![value.to_vec()]
    } else if value.is_empty() {
        Vec::new()
    } else {
        value.split(|byte| *byte == b' ').map(<[u8]>::to_vec).collect()
    };
    directive.set(config, &words, false)
}

/// Whether `text` contains a glob metacharacter.
pub(super) fn is_pattern(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, b'*' | b'?' | b'['))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(config: &Config, patterns: &[&str]) -> Vec<(String, String)> {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        config.get(patterns).into_iter().map(|(name, value)| (text(name), text(value))).collect()
    }

    #[track_caller]
    fn check(pairs: &[(&str, &str)], expected: &str) {
        let mut config = Config::default();
        let before = config.clone();
        match config.set(pairs, SetContext::default()) {
            Ok(changed) => {
                let names: Vec<_> = changed.iter().map(|directive| directive.name).collect();
                assert_eq!(names.join(" "), expected);
            }
            Err(error) => {
                assert_eq!(error.to_string(), expected);
                assert!(config == before, "a rejected SET changed the configuration");
            }
        }
    }

    #[track_caller]
    fn check_reason(name: &str, value: &str, reason: &str) {
        let expected =
            format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}");
        check(&[(name, value)], &expected);
    }

    #[test]
    fn exact_names_are_returned_once_as_spelled() {
        let config = Config::default();
        let expected = [("Port".to_owned(), "6379".to_owned())];
        assert_eq!(get(&config, &["Port", "port", "por[t]"]), expected);
        assert_eq!(get(&config, &["nosuch"]), []);
    }

    #[test]
    fn patterns_match_aliases() {
        let found = get(&Config::default(), &["*-priority"]);
        let names: Vec<_> = found.iter().map(|(name, _)| &**name).collect();
        assert_eq!(names, ["replica-priority", "slave-priority"]);
    }

    #[test]
    fn hidden_directives_need_their_full_name() {
        let config = Config::default();
        assert_eq!(get(&config, &["key-load-*"]), []);
        assert_eq!(get(&config, &["key-load-delay"]).len(), 1);
    }

    #[test]
    fn pairs_are_set_together_or_not_at_all() {
        check(&[("maxmemory", "1mb"), ("hz", "10"), ("TIMEOUT", "7")], "maxmemory timeout");
        check(
            &[("maxmemory", "1mb"), ("timeout", "x")],
            "ERR CONFIG SET failed (possibly related to argument 'timeout') - argument couldn't be parsed into an integer",
        );
        check(
            &[("maxmemory", "1"), ("nosuch", "2"), ("databases", "3")],
            "ERR Unknown option or number of arguments for CONFIG SET - 'nosuch'",
        );
    }

    #[test]
    fn error_messages_match_redis() {
        check_reason("databases", "3", "can't set immutable config");
        check_reason("dir", "/tmp", "can't set protected config");
        check_reason("maxmemory", "x", "argument must be a memory value");
        check_reason("protected-mode", "x", "argument must be 'yes' or 'no'");
        check_reason("save", "1", "Invalid save parameters");
        check_reason("slave-priority", "x", "argument couldn't be parsed into an integer");
        check(
            &[("MaxMemory", "1"), ("maxmemory", "2")],
            "ERR CONFIG SET failed (possibly related to argument 'maxmemory') - duplicate parameter",
        );
    }

    /// Regression: CONFIG SET rejects a `cluster-announce-*` IP, host name or node name that would
    /// corrupt `nodes.conf`, where they are stored.
    #[test]
    fn announced_names_are_refused_as_by_valkey() {
        let long = "a".repeat(256);
        for bad in ["1.2.3.4\nvars", "a b", "a,b", "a\"b", "a=b", "a\0b"] {
            check_reason(
                "cluster-announce-ip",
                bad,
                "cluster-announce-ip contains invalid character",
            );
            let reason = "Announced human node name contained invalid character";
            check_reason("cluster-announce-human-nodename", bad, reason);
            let reason = "Hostnames may only contain alphanumeric characters, hyphens or dots";
            check_reason("cluster-announce-hostname", bad, reason);
        }
        check_reason("cluster-announce-ip", &long[..46], "cluster-announce-ip is too long");
        let reason = "Hostnames must be less than 256 characters";
        check_reason("cluster-announce-hostname", &long, reason);
        for good in ["", "node-1.example", "::1"] {
            check(
                &[("cluster-announce-ip", good)],
                if good.is_empty() { "" } else { "cluster-announce-ip" },
            );
        }
    }

    #[test]
    fn deny_loading_directives_are_rejected_while_loading() {
        let context = SetContext { loading: true, ..Default::default() };
        let refused = Config::default().prepare(&[("appendonly", "no")], context);
        assert_eq!(refused.unwrap_err(), SetError::Loading);
    }

    #[test]
    fn local_clients_may_be_trusted_with_protected_directives() {
        let mut config = Config::default();
        config.access.enable_protected_configs = crate::Allowed::Local;
        let local = SetContext { local_client: true, ..Default::default() };
        assert!(config.set(&[("dbfilename", "x.rdb")], local).is_ok());
        assert!(config.set(&[("dbfilename", "y.rdb")], SetContext::default()).is_err());
    }

    #[test]
    fn value_words_are_separated_by_single_spaces() {
        check(&[("save", "")], "save");
        check(&[("bind", "")], "bind");
        check_reason("save", "1  2", "Invalid save parameters");
        check(&[("client-output-buffer-limit", "replica 1mb 2kb 3")], "client-output-buffer-limit");
    }

    #[test]
    fn hz_is_clamped() {
        let mut config = Config::default();
        config.set(&[("hz", "10000")], SetContext::default()).unwrap();
        assert_eq!(config.process.hz, 500);
    }
}
