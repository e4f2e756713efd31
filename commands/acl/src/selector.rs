//! A selector: one set of permissions for commands, keys, channels and databases. It allows a
//! command entirely or not at all.

use std::collections::BTreeSet;
use std::num::IntErrorKind;

use ringfort_commands::table::keys::may_have_keys;
use ringfort_commands::table::rows::ALL;
use ringfort_commands::table::spec::KeyFlags;
use ringfort_commands::table::{
    Acl, Command, Flags, Handler, NodeCommand, OtherDatabase, ProcessRole, SessionCommand, Spec,
};
use ringfort_resp::Reply;
use ringfort_resp::request::split_words;
use ringfort_resp::text::glob::{self, Case};
use ringfort_resp::text::number;

use super::commands::Commands;
use super::denial::{Denial, DenialReason};
use super::pattern::{self, KeyPattern};
use super::rule::{DefaultChannels, RuleErrorKind, is_one_word};

/// The context for a command's ACL check: the selected database, the number of databases, and the
/// role of the process.
#[derive(Clone, Copy, Debug)]
pub struct CheckContext {
    pub database: usize,
    /// The number of databases that the server is configured with.
    pub databases: usize,
    pub role: ProcessRole,
}

/// An ACL selector: one set of permissions for commands, keys, channels and databases. `None` in a
/// field allows all keys, channels or databases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Selector {
    commands: Commands,
    keys: Option<Vec<KeyPattern>>,
    channels: Option<Vec<Vec<u8>>>,
    databases: Option<BTreeSet<usize>>,
}

/// Conversion of an ACL selector from and to rule text.
impl Selector {
    /// Creates an ACL selector that allows no commands and no keys, all databases, and all or no
    /// channels according to `channels`.
    pub fn new(channels: DefaultChannels) -> Selector {
        Selector {
            commands: Commands::all(false),
            keys: Some(Vec::new()),
            channels: (channels == DefaultChannels::None).then(Vec::new),
            databases: None,
        }
    }

    /// Builds an ACL selector from `text`, the rules between its parentheses. `channels` is its
    /// initial channel permission.
    pub fn parse(text: &[u8], channels: DefaultChannels) -> Result<Selector, RuleErrorKind> {
        let mut selector = Selector::new(channels);
        for rule in split_words(text).ok_or(RuleErrorKind::Syntax)? {
            selector.apply(&rule)?;
            // Such a rule would not survive a round trip through an ACL file.
            if rule.ends_with(b")") || memchr::memchr2(b'"', b'\'', &rule).is_some() {
                return Err(RuleErrorKind::Syntax);
            }
        }
        Ok(selector)
    }

    pub fn apply(&mut self, rule: &[u8]) -> Result<(), RuleErrorKind> {
        match &rule.to_ascii_lowercase()[..] {
            b"allkeys" | b"~*" => self.keys = None,
            b"resetkeys" => self.keys = Some(Vec::new()),
            b"allchannels" | b"&*" => self.channels = None,
            b"resetchannels" => self.channels = Some(Vec::new()),
            b"alldbs" => self.databases = None,
            b"resetdbs" => self.databases = Some(BTreeSet::new()),
            b"allcommands" | b"+@all" => self.commands = Commands::all(true),
            b"nocommands" | b"-@all" => self.commands = Commands::all(false),
            [b'd', b'b', b'=', list @ ..] => {
                let numbers = list.split(|byte| *byte == b',').map(parse_database);
                self.databases = Some(numbers.collect::<Result<_, _>>()?);
            }
            [b'~' | b'%', ..] => self.add_keys(rule)?,
            [b'&', ..] => self.add_channels(&rule[1..])?,
            lower @ [b'+' | b'-', ..] => self.commands.apply(lower)?,
            _ => return Err(RuleErrorKind::Syntax),
        }
        Ok(())
    }

    fn add_keys(&mut self, rule: &[u8]) -> Result<(), RuleErrorKind> {
        let patterns = self.keys.as_mut().ok_or(RuleErrorKind::KeyAfterAll)?;
        let new = KeyPattern::parse(rule)?;
        match patterns.iter_mut().find(|known| known.text == new.text) {
            Some(known) => known.widen(&new),
            None => patterns.push(new),
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), RuleErrorKind> {
        let patterns = self.channels.as_mut().ok_or(RuleErrorKind::ChannelAfterAll)?;
        if !is_one_word(pattern) {
            return Err(RuleErrorKind::Syntax);
        }
        if !patterns.iter().any(|known| known == pattern) {
            patterns.push(pattern.to_vec());
        }
        Ok(())
    }

    /// Returns rules that recreate this selector regardless of `acl-pubsub-default`. `alldbs` is
    /// omitted, because Redis cannot parse it.
    pub fn rules(&self) -> Vec<Vec<u8>> {
        let mut rules = self.key_rules();
        rules.extend(self.channels.is_some().then(|| b"resetchannels".to_vec()));
        rules.extend(self.channel_rules());
        rules.extend(self.database_rule("resetdbs").map(String::into_bytes));
        rules.extend_from_slice(self.commands.rules());
        rules
    }

    /// Writes the selector's field-value pairs for ACL GETUSER: commands, keys, channels and
    /// optionally databases.
    pub fn write(&self, reply: &mut Reply, with_databases: bool) {
        let (keys, channels) = (self.key_rules(), self.channel_rules());
        for (name, rules) in
            [("commands", self.commands.rules()), ("keys", &keys), ("channels", &channels)]
        {
            reply.field(name).bulk(&rules.join(&b' '));
        }
        if with_databases {
            reply.field("databases").text(self.database_rule("").as_deref().unwrap_or("alldbs"));
        }
    }

    fn key_rules(&self) -> Vec<Vec<u8>> {
        let Some(patterns) = &self.keys else { return vec![b"~*".to_vec()] };
        patterns.iter().map(KeyPattern::rule).collect()
    }

    fn channel_rules(&self) -> Vec<Vec<u8>> {
        let Some(patterns) = &self.channels else { return vec![b"&*".to_vec()] };
        patterns.iter().map(|pattern| [b"&", &pattern[..]].concat()).collect()
    }

    fn database_rule(&self, for_none: &str) -> Option<String> {
        let numbers: Vec<String> = self.databases.as_ref()?.iter().map(usize::to_string).collect();
        Some(if numbers.is_empty() {
            for_none.to_owned()
        } else {
            format!("db={}", numbers.join(","))
        })
    }
}

fn parse_database(digits: &[u8]) -> Result<usize, RuleErrorKind> {
    match String::from_utf8_lossy(digits).parse::<i32>() {
        Ok(number) => usize::try_from(number).map_err(|_| RuleErrorKind::DatabaseOutOfRange),
        Err(error) => Err(match error.kind() {
            IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => {
                RuleErrorKind::DatabaseOutOfRange
            }
            _ => RuleErrorKind::Syntax,
        }),
    }
}

/// Checks of commands against an ACL selector's permissions.
impl Selector {
    /// The fast path of an ACL selector's permission check, for single-key commands in `database`.
    /// `true` means allowed; on `false` the caller must use [`Selector::check`].
    #[inline(always)]
    pub fn surely_allows(&self, Command { spec, args }: &Command, database: usize) -> bool {
        let (Some(at), [key_spec]) = (spec.only_key(), spec.keys) else { return false };
        // The command table's flags cover the most access that any option needs.
        let allow = |patterns: &Vec<_>| pattern::allow(patterns, args.at(at), key_spec.flags);
        let is_among = |all: &BTreeSet<_>| {
            spec.other_database == OtherDatabase::Never && all.contains(&database)
        };
        self.databases.as_ref().is_none_or(is_among)
            && self.commands.has(spec)
            && self.keys.as_ref().is_none_or(allow)
    }

    pub fn check(&self, command: &Command, scope: CheckContext) -> Result<(), Denial> {
        let deny = |reason, at: Option<usize>| at.map_or(Ok(()), |at| Err(Denial { reason, at }));
        deny(DenialReason::Database, self.forbidden_database(command, scope))?;
        deny(DenialReason::Command, (!self.commands.allows(command)).then_some(0))?;
        deny(DenialReason::Key, self.forbidden_key(command))?;
        deny(DenialReason::Channel, self.forbidden_channel(command))?;
        deny(DenialReason::SortPattern, command.sort_pattern().filter(|_| !self.reads_all_keys()))?;
        // A proxy's backends run the commands of a script with the proxy's permissions.
        let is_unchecked = scope.role == ProcessRole::OfProxy
            && matches!(command.spec.handler, Handler::Script(_));
        deny(
            DenialReason::UncheckedScript,
            (is_unchecked && !self.allows_any(is_for_scripts)).then_some(0),
        )
    }

    pub fn has(&self, spec: &Spec) -> bool {
        self.commands.has(spec)
    }

    /// Whether the selector allows this access to all keys of database 0 that start with `prefix`.
    pub fn allows_prefix(&self, prefix: &[u8], access_flags: KeyFlags) -> bool {
        self.databases.as_ref().is_none_or(|all| all.contains(&0))
            && self
                .keys
                .as_ref()
                .is_none_or(|all| all.iter().any(|it| it.allows_prefix(prefix, access_flags)))
    }

    pub fn allows_reading(&self, key: &[u8], database: usize) -> bool {
        self.databases.as_ref().is_none_or(|all| all.contains(&database))
            && self.keys.as_ref().is_none_or(|all| pattern::allow(all, key, KeyFlags::ACCESS))
    }

    pub fn has_all_databases(&self) -> bool {
        self.databases.is_none()
    }

    /// Whether this ACL selector allows all keys, all channels, all databases, and every command
    /// for which `is_meant` returns true.
    pub fn allows_any(&self, is_meant: impl Fn(&Spec) -> bool) -> bool {
        self.keys.is_none()
            && self.channels.is_none()
            && self.databases.is_none()
            && ALL.iter().all(|spec| self.commands.has(spec) || !is_meant(spec))
    }

    /// Returns the index of an argument that names a database that this ACL selector forbids, 0 if
    /// the command implicitly uses one, or `None` if it uses none. Invalid database numbers are
    /// left for the command to report.
    fn forbidden_database(&self, command: &Command, scope: CheckContext) -> Option<usize> {
        let allowed = self.databases.as_ref()?;
        let Command { spec, args } = command;
        let is_forbidden = |at: &usize| {
            let named = number::parse_count(args.at(*at));
            named.is_some_and(|named| named < scope.databases && !allowed.contains(&named))
        };
        match spec.handler {
            Handler::Session(SessionCommand::Select) | Handler::Node(NodeCommand::Swapdb) => {
                (1..args.len()).find(is_forbidden)
            }
            _ if spec.flags.contains(Flags::ALL_DATABASES) => {
                (allowed.range(..scope.databases).count() < scope.databases).then_some(0)
            }
            _ => {
                let uses_own = may_have_keys(spec)
                    || spec.acl.intersects(Acl::KEYSPACE | Acl::READ | Acl::WRITE);
                let own = (uses_own && !allowed.contains(&scope.database)).then_some(0);
                command.other_database_positions().find(is_forbidden).or(own)
            }
        }
    }

    fn forbidden_key(&self, command: &Command) -> Option<usize> {
        let patterns = self.keys.as_ref()?;
        let mut uses = command.key_uses();
        uses.find(|(at, access_flags)| {
            !pattern::allow(patterns, command.args.at(*at), *access_flags)
        })
        .map(|(at, _)| at)
    }

    fn forbidden_channel(&self, Command { spec, args }: &Command) -> Option<usize> {
        use NodeCommand::*;
        let patterns = self.channels.as_ref()?;
        let is_unmatched = |at: &usize| {
            !patterns.iter().any(|it| glob::matches(it, args.at(*at), Case::Sensitive))
        };
        match spec.handler {
            Handler::Node(Publish | Spublish) => Some(1).filter(is_unmatched),
            Handler::Node(Subscribe | Ssubscribe) => (1..args.len()).find(is_unmatched),
            // Patterns are compared literally: a pattern that matches an allowed one may cover more
            // channels than it does.
            Handler::Node(Psubscribe) => {
                (1..args.len()).find(|at| !patterns.iter().any(|it| it == args.at(*at)))
            }
            _ => None,
        }
    }

    fn reads_all_keys(&self) -> bool {
        self.keys.as_ref().is_none_or(|all| all.iter().any(|it| it.allows_all(pattern::READ)))
    }
}

/// Queries about the keys that an ACL selector may read, for client-side caching.
impl Selector {
    pub fn reads(&self, key: &[u8], access_flags: KeyFlags, database: Option<usize>) -> bool {
        let has_database =
            |all: &BTreeSet<_>| database.map_or(!all.is_empty(), |it| all.contains(&it));
        self.keys.as_ref().is_none_or(|patterns| pattern::allow(patterns, key, access_flags))
            && self.databases.as_ref().is_none_or(has_database)
            && self.commands.reads(key)
    }

    pub fn covers_reads_of(&self, other: &Selector) -> bool {
        let has_keys = match (&self.keys, &other.keys) {
            (Some(own), Some(others)) => {
                others.iter().all(|it| own.iter().any(|own| own.covers_reads_of(it)))
            }
            _ => false,
        };
        let has_databases =
            |own| other.databases.as_ref().is_some_and(|others| others.is_subset(own));
        (has_keys || self.reads_all_keys())
            && self.databases.as_ref().is_none_or(has_databases)
            && self.commands.covers_reads_of(&other.commands)
    }
}

/// Whether a script can usefully call the command: a data node implements it, it is not flagged
/// `noscript`, and it is neither a bare container command nor HELP.
fn is_for_scripts(spec: &Spec) -> bool {
    let does_nothing =
        matches!(spec.handler, Handler::Container | Handler::Session(SessionCommand::Help));
    spec.is_for(ProcessRole::OfData) && !spec.flags.contains(Flags::NOSCRIPT) && !does_nothing
}
