//! An ACL user: its authentication settings and its selectors.

use ringfort_commands::table::spec::KeyFlags;
use ringfort_commands::table::{Command, ProcessRole, Spec, rows};
use ringfort_core::tracking::ReadPermissions;
use ringfort_resp::Reply;

use super::denial::{Denial, DenialReason};
use super::password::PasswordHash;
use super::pattern;
use super::rule::{BadRule, DefaultChannels, RuleErrorKind, is_one_word, rules_of};
use super::selector::{CheckContext, Selector};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: Box<[u8]>,
    /// Whether the user may authenticate. Turning it off does not affect authenticated connections.
    is_on: bool,
    /// The hashes of the valid passwords. `None` accepts any password (`nopass`).
    passwords: Option<Vec<PasswordHash>>,
    /// The `skip-sanitize-payload` flag, kept only in case Redis reads the ACL file. Ringfort
    /// always validates RESTORE payloads.
    skips_sanitizing: bool,
    /// The ACL user's root selector: the permissions defined by the rules outside parentheses.
    root: Selector,
    others: Vec<Selector>,
    /// Whether this ACL user's commands need a permission check: true unless one of its selectors
    /// allows everything. Cached.
    is_restricted: bool,
}

impl User {
    /// Creates a disabled ACL user with no passwords, commands or keys. `channels` selects whether
    /// it may use all channels or none.
    pub fn new(name: &[u8], channels: DefaultChannels) -> User {
        User {
            name: name.into(),
            is_on: false,
            passwords: Some(Vec::new()),
            skips_sanitizing: false,
            root: Selector::new(channels),
            others: Vec::new(),
            is_restricted: true,
        }
    }

    pub fn is_name(name: &[u8]) -> bool {
        is_one_word(name)
    }

    /// Returns this ACL user with the rules in `words` applied in order, or the first invalid rule.
    /// `channels` is the initial channel permission for `reset` and new selectors.
    pub fn with<'w>(
        mut self,
        words: impl IntoIterator<Item = &'w [u8]>,
        channels: DefaultChannels,
    ) -> Result<User, BadRule> {
        for rule in rules_of(words.into_iter())? {
            self.apply(&rule, channels).map_err(|fault| BadRule::new(&rule, fault))?;
        }
        let is_restricted = !self.selectors().any(|selector| selector.allows_any(|_| true));
        Ok(User { is_restricted, ..self })
    }

    /// Returns this user with `password` as its only password, or with `nopass` for `None`.
    pub fn with_password(self, password: Option<&[u8]>) -> User {
        User { passwords: password.map(|password| vec![PasswordHash::of(password)]), ..self }
    }

    fn apply(&mut self, rule: &[u8], channels: DefaultChannels) -> Result<(), RuleErrorKind> {
        let hash = || match rule[0] {
            b'>' | b'<' => Ok(PasswordHash::of(&rule[1..])),
            _ => PasswordHash::from_hex(&rule[1..]).ok_or(RuleErrorKind::NoHash),
        };
        match &rule.to_ascii_lowercase()[..] {
            b"" => {}
            b"on" => self.is_on = true,
            b"off" => self.is_on = false,
            b"sanitize-payload" => self.skips_sanitizing = false,
            b"skip-sanitize-payload" => self.skips_sanitizing = true,
            b"nopass" => self.passwords = None,
            b"resetpass" => self.passwords = Some(Vec::new()),
            b"clearselectors" => self.others.clear(),
            b"reset" => *self = User::new(&self.name, channels),
            [b'>' | b'#', ..] => {
                let (hash, passwords) = (hash()?, self.passwords.get_or_insert_default());
                if !passwords.contains(&hash) {
                    passwords.push(hash);
                }
            }
            [b'<' | b'!', ..] => {
                let hash = hash()?;
                let passwords = self.passwords.as_mut().filter(|all| all.contains(&hash));
                passwords.ok_or(RuleErrorKind::NoSuchPassword)?.retain(|known| *known != hash);
            }
            [b'(', .., b')'] => {
                self.others.push(Selector::parse(&rule[1..rule.len() - 1], channels)?)
            }
            _ => self.root.apply(rule)?,
        }
        Ok(())
    }

    pub fn name(&self) -> &[u8] {
        &self.name
    }

    pub fn takes_any_password(&self) -> bool {
        self.passwords.is_none()
    }

    pub fn is_enabled(&self) -> bool {
        self.is_on
    }

    /// Whether any client can authenticate as this user: it is enabled and has `nopass`.
    pub fn is_open(&self) -> bool {
        self.is_on && self.takes_any_password()
    }

    pub fn logs_in_with(&self, given: PasswordHash) -> bool {
        self.is_on && self.passwords.as_ref().is_none_or(|all| all.contains(&given))
    }

    /// Whether this ACL user's commands need a permission check: true unless one of its selectors
    /// allows everything.
    pub fn is_restricted(&self) -> bool {
        self.is_restricted
    }

    /// The fast path of the ACL check, for single-key commands that the user's root selector allows
    /// in `database`. `true` means allowed; on `false` the caller must use [`User::check`].
    #[inline(always)]
    pub fn surely_allows(&self, command: &Command, database: usize) -> bool {
        self.root.surely_allows(command, database)
    }

    /// Checks whether any of the user's ACL selectors allows the command with its keys, channels
    /// and databases. If none does, returns the denial of the one that came closest. The cost is
    /// the number of patterns times the number of keys.
    #[inline(never)]
    pub fn check(&self, command: &Command, scope: CheckContext) -> Result<(), Denial> {
        self.others.iter().fold(self.root.check(command, scope), |so_far, selector| {
            so_far.or_else(|closest| selector.check(command, scope).map_err(|it| it.max(closest)))
        })?;
        // Sentinels send their passwords to the addresses in a hello, and point replicas there. So
        // permission for the channel, which `allchannels` includes, is not enough to publish one.
        if command.publishes_hello() && !self.may_act_as_sentinel(scope.role) {
            return Err(Denial { reason: DenialReason::Channel, at: 1 });
        }
        Ok(())
    }

    /// Whether the user may run the administrative command that a sentinel needs on a process of
    /// this role: the one that reconfigures a node, or the one that asks for a vote.
    fn may_act_as_sentinel(&self, role: ProcessRole) -> bool {
        let may_run = |name: &[u8]| rows::named(name).is_some_and(|spec| self.may_run(spec));
        match role {
            ProcessRole::OfData | ProcessRole::OfProxy => {
                may_run(b"replicaof") || may_run(b"slaveof")
            }
            ProcessRole::OfSentinel => may_run(b"sentinel|is-master-down-by-addr"),
        }
    }

    /// Whether any of the user's selectors allows the command `spec`. Key, channel and database
    /// permissions are not checked, so use it for commands that need none.
    pub fn may_run(&self, spec: &Spec) -> bool {
        self.selectors().any(|selector| selector.has(spec))
    }

    /// Whether the command `spec` may have this access to all keys that an index with `prefix` covers.
    pub fn may_use_prefix(&self, spec: &Spec, prefix: &[u8], access_flags: KeyFlags) -> bool {
        self.selectors()
            .any(|selector| selector.has(spec) && selector.allows_prefix(prefix, access_flags))
    }

    /// Whether the command `spec` may read a key that is not among its arguments, but in its result.
    pub fn may_read_found(&self, spec: &Spec, key: &[u8], database: usize) -> bool {
        self.selectors()
            .any(|selector| selector.has(spec) && selector.allows_reading(key, database))
    }

    /// Formats the user as a line of ACL LIST or an ACL file, with single spaces between words.
    pub fn line(&self) -> Vec<u8> {
        let mut words = vec![b"user".to_vec(), self.name.to_vec()];
        words.extend(self.flags().into_iter().map(Vec::from));
        words.extend(self.hashes().iter().map(|hash| format!("#{}", hash.to_hex()).into_bytes()));
        words.extend(self.root.rules());
        words.extend(
            self.others.iter().map(|it| [b"(", &it.rules().join(&b' ')[..], b")"].concat()),
        );
        words.join(&b' ')
    }

    /// Writes the reply to ACL GETUSER. Valkey's `databases` field is included only if databases
    /// are restricted, because Redis clients do not know it.
    pub fn write(&self, reply: &mut Reply) {
        let with_databases = !self.selectors().all(Selector::has_all_databases);
        let selector_pairs = 3 + usize::from(with_databases);
        reply.map(3 + selector_pairs);
        let flags = self.flags();
        reply.field("flags").set(flags.len());
        flags.into_iter().for_each(|flag| reply.text(flag));
        reply.field("passwords").array_of(self.hashes(), |reply, hash| reply.text(&hash.to_hex()));
        self.root.write(reply, with_databases);
        reply.field("selectors").array(self.others.len());
        for selector in &self.others {
            reply.map(selector_pairs);
            selector.write(reply, with_databases);
        }
    }

    fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_on { "on" } else { "off" }];
        flags.extend(self.takes_any_password().then_some("nopass"));
        flags.push(if self.skips_sanitizing {
            "skip-sanitize-payload"
        } else {
            "sanitize-payload"
        });
        flags
    }

    fn hashes(&self) -> &[PasswordHash] {
        self.passwords.as_deref().unwrap_or_default()
    }

    fn selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.others)
    }
}

impl ReadPermissions for User {
    fn may_read(&self, key: &[u8], database: Option<usize>) -> bool {
        !self.is_restricted || self.selectors().any(|it| it.reads(key, pattern::READ, database))
    }

    /// As for EXISTS, one ACL selector must allow some read command, in any database, and have a
    /// pattern that matches the key. A write-only pattern is enough.
    fn may_name(&self, key: &[u8]) -> bool {
        !self.is_restricted || self.selectors().any(|it| it.reads(key, KeyFlags::empty(), None))
    }

    /// Patterns are compared literally, so false negatives are possible.
    fn covers_reads_of(&self, other: &User) -> bool {
        other.selectors().all(|others| self.selectors().any(|own| own.covers_reads_of(others)))
    }
}
