//! The commands that a selector allows: a lookup table for permission checks, and the rules that
//! produced it, for ACL LIST and ACL GETUSER.

use std::sync::LazyLock;

use ringfort_commands::table::rows::{self, ALL, COUNT};
use ringfort_commands::table::{Acl, Command, Flags, Spec};

use super::peer_names;
use super::rule::{RuleErrorKind, is_one_word};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Commands {
    /// Whether the ACL rules allow each command or subcommand, indexed by [`Spec::id`].
    allowed: [bool; COUNT],
    /// Commands that are allowed only with a given first argument (`+select|0`): the command ID and
    /// that argument.
    first_arguments: Vec<(usize, Vec<u8>)>,
    /// The ACL command rules applied so far, in lower case, starting with `+@all` or `-@all`. Rules
    /// superseded by later ones are dropped.
    rules: Vec<Vec<u8>>,
}

/// The sorted IDs of the commands that read keys, whose replies a client may cache.
static READS: LazyLock<Vec<usize>> = LazyLock::new(|| {
    let reads_keys = |spec: &&Spec| spec.acl.contains(Acl::READ) && !spec.keys.is_empty();
    ALL.iter().filter(reads_keys).map(Spec::id).collect()
});

impl Commands {
    pub fn all(are_allowed: bool) -> Commands {
        let rule = if are_allowed { b"+@all" } else { b"-@all" };
        Commands {
            allowed: [are_allowed; COUNT],
            first_arguments: Vec::new(),
            rules: vec![rule.to_vec()],
        }
    }

    /// Applies a lower-case ACL command rule, which starts with `+` or `-`. A rule about a name
    /// that only a peer has is recorded, and changes no permission.
    pub fn apply(&mut self, rule: &[u8]) -> Result<(), RuleErrorKind> {
        let (allows, name) = (rule[0] == b'+', &rule[1..]);
        if let Some(category) = name.strip_prefix(b"@") {
            let category = Acl::named(category)
                .or_else(|| peer_names::is_category(category).then(Acl::default))
                .ok_or(RuleErrorKind::UnknownName)?;
            ALL.iter()
                .filter(|spec| spec.acl.intersects(category))
                .for_each(|spec| self.set(spec, allows));
        } else if let Some(spec) = rows::named(name) {
            self.set(spec, allows);
        } else if !peer_names::is_command(name) {
            let bar =
                memchr::memrchr(b'|', name).filter(|_| allows).ok_or(RuleErrorKind::UnknownName)?;
            self.allow_first_argument(&name[..bar], &name[bar + 1..])?;
        }
        self.rules.retain(|old| !matches!(old[1..].strip_prefix(name), Some([] | [b'|', ..])));
        self.rules.push(rule.to_vec());
        Ok(())
    }

    pub fn rules(&self) -> &[Vec<u8>] {
        &self.rules
    }

    /// Whether the ACL rules allow the command regardless of its arguments.
    #[inline]
    pub fn has(&self, spec: &Spec) -> bool {
        self.allowed[spec.id()]
    }

    pub fn allows(&self, Command { spec, args }: &Command) -> bool {
        let fits = |(id, first): &(usize, Vec<u8>)| {
            *id == spec.id() && args.get(1).is_some_and(|given| given.eq_ignore_ascii_case(first))
        };
        // Even a user without permissions may authenticate as another user or quit.
        self.has(spec)
            || spec.flags.contains(Flags::NO_AUTH)
            || self.first_arguments.iter().any(fits)
    }

    /// Whether these ACL command rules allow a command that could read `key`. Key patterns are not
    /// checked: `key` matters only for rules that fix the first argument, such as `+get|key`.
    pub fn reads(&self, key: &[u8]) -> bool {
        let is_about_key = |(id, first): &(usize, Vec<u8>)| {
            ALL[*id].only_key().is_none() || first.eq_ignore_ascii_case(key)
        };
        READS.iter().any(|id| self.allowed[*id]) || self.reads_by_argument().any(is_about_key)
    }

    pub fn covers_reads_of(&self, other: &Commands) -> bool {
        READS.iter().all(|id| self.allowed[*id] || !other.allowed[*id])
            && other
                .reads_by_argument()
                .all(|it| self.allowed[it.0] || self.first_arguments.contains(it))
    }

    fn reads_by_argument(&self) -> impl Iterator<Item = &(usize, Vec<u8>)> {
        self.first_arguments.iter().filter(|(id, _)| READS.binary_search(id).is_ok())
    }

    fn set(&mut self, spec: &Spec, is_allowed: bool) {
        self.allowed[spec.id()] = is_allowed;
        self.first_arguments.retain(|(id, _)| *id != spec.id());
        spec.subcommands().iter().for_each(|sub| self.allowed[sub.id()] = is_allowed);
    }

    fn allow_first_argument(&mut self, name: &[u8], first: &[u8]) -> Result<(), RuleErrorKind> {
        let spec = rows::named(name);
        if spec.is_none() && !peer_names::is_command(name) {
            return Err(RuleErrorKind::UnknownName);
        }
        if name.contains(&b'|') {
            return Err(RuleErrorKind::ArgumentOfSubcommand);
        }
        if first.is_empty() || !is_one_word(first) {
            return Err(RuleErrorKind::Syntax);
        }
        if spec.map_or_else(|| peer_names::is_container(name), Spec::is_container) {
            return Err(RuleErrorKind::UnknownName);
        }
        let Some(spec) = spec else { return Ok(()) };
        let allowed = (spec.id(), first.to_vec());
        self.first_arguments.retain(|known| *known != allowed);
        self.first_arguments.push(allowed);
        Ok(())
    }
}
