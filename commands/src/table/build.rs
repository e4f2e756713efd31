//! The `const` builders used to declare the rows of the command table at compile time.

use ringfort_resp::args::Args;
use ringfort_resp::error::CommandResult;
use ringfort_store::PointRead;

use super::spec::{
    Acl, Argument, ArgumentKind, BeginSearch, Docs, FindKeys, Flags, Handler, KeyFlags, KeySpec,
    LinkFinder, Links, Needs, NodeCommand, OtherDatabase, ScriptCommand, SessionCommand, Spec,
    Split, WaitsFor,
};
use crate::handlers::context::Cx;

impl Spec {
    /// Creates a command table row with this name and Redis arity. It has no handler, like a
    /// container command such as CONFIG, until `run`, `session`, `node` or `script` sets one.
    pub const fn new(name: &'static str, arity: i16) -> Spec {
        Spec {
            words: (0, 0),
            name,
            handler: Handler::Container,
            flags: Flags::empty(),
            id: 0,
            arity,
            split: Split::Never,
            only_key: 0,
            words_prove_match: false,
            waits_for: WaitsFor::Nothing,
            point_read: None,
            subcommand_count: 0,
            first_subcommand: 0,
            acl: Acl::empty(),
            needs: Needs::Nothing,
            other_database: OtherDatabase::Never,
            keys: &[],
            links: None,
            declared_subcommands: &[],
            docs: Docs {
                summary: "",
                since: "",
                group: "",
                complexity: "",
                deprecated_since: None,
                replaced_by: None,
                system: false,
                history: &[],
                tips: &[],
                arguments: &[],
            },
        }
    }

    pub const fn run(mut self, function: fn(&mut Cx, &Args) -> CommandResult) -> Spec {
        self.handler = Handler::Keys(function);
        self.needs = Needs::Keys;
        self
    }

    pub const fn session(mut self, which: SessionCommand) -> Spec {
        self.handler = Handler::Session(which);
        self
    }

    pub const fn node(mut self, which: NodeCommand) -> Spec {
        self.handler = Handler::Node(which);
        self.needs = which.needs();
        self
    }

    pub const fn script(mut self, which: ScriptCommand) -> Spec {
        self.handler = Handler::Script(which);
        self.needs = Needs::Keys;
        self
    }

    /// Overrides the needs that the row's handler implies.
    pub const fn needs(mut self, needs: Needs) -> Spec {
        self.needs = needs;
        self
    }

    pub const fn split(mut self, split: Split) -> Spec {
        self.split = split;
        self
    }

    pub const fn waits_for(mut self, waits_for: WaitsFor) -> Spec {
        self.waits_for = waits_for;
        self
    }

    pub const fn point_read(mut self, part: PointRead) -> Spec {
        self.point_read = Some(part);
        self
    }

    pub const fn other_database(mut self, other_database: OtherDatabase) -> Spec {
        self.other_database = other_database;
        self
    }

    pub const fn flags(mut self, words: &str) -> Spec {
        self.flags = self.flags.union(Flags::of(words));
        self
    }

    /// Sets a command's ACL categories from `words`: names without `@`, separated by spaces. List
    /// only those that the command's group and flags do not imply.
    pub const fn acl(mut self, words: &str) -> Spec {
        self.acl = Acl::of(words);
        self
    }

    pub const fn keys(mut self, keys: &'static [KeySpec]) -> Spec {
        self.keys = keys;
        self
    }

    pub const fn links(self, find: LinkFinder) -> Spec {
        self.links_if(|_| true, find)
    }

    pub const fn links_if(mut self, applies: fn(&Args) -> bool, find: LinkFinder) -> Spec {
        self.links = Some(Links { applies, find });
        self.flags("linked_keys")
    }

    pub const fn arguments(mut self, arguments: &'static [Argument]) -> Spec {
        self.docs.arguments = arguments;
        self
    }

    pub const fn docs(
        mut self,
        since: &'static str,
        complexity: &'static str,
        summary: &'static str,
    ) -> Spec {
        self.docs.since = since;
        self.docs.complexity = complexity;
        self.docs.summary = summary;
        self
    }

    /// Sets the command's change history for COMMAND DOCS, as pairs of Redis version and
    /// description.
    pub const fn history(mut self, history: &'static [(&'static str, &'static str)]) -> Spec {
        self.docs.history = history;
        self
    }

    pub const fn tips(mut self, tips: &'static [&'static str]) -> Spec {
        self.docs.tips = tips;
        self
    }

    pub const fn deprecated(mut self, since: &'static str, replaced_by: &'static str) -> Spec {
        self.docs.deprecated_since = Some(since);
        self.docs.replaced_by = Some(replaced_by);
        self
    }

    pub const fn system(mut self) -> Spec {
        self.docs.system = true;
        self
    }

    pub const fn subcommands_of(mut self, subcommands: &'static [Spec]) -> Spec {
        self.declared_subcommands = subcommands;
        self
    }
}

impl KeySpec {
    pub const fn new(flags: &str, begin: BeginSearch, find: FindKeys) -> KeySpec {
        KeySpec { flags: KeyFlags::of(flags), flags_in_use: None, begin, find, notes: None }
    }

    /// Creates a key spec for a single key at argument `index`. `flags` are key flags separated by
    /// spaces, such as `RO access`.
    pub const fn at(index: u8, flags: &str) -> KeySpec {
        KeySpec::range(index, 0, flags)
    }

    /// Creates a key spec for the keys from argument `index` to the last argument. `flags` are key
    /// flags separated by spaces, such as `RO access`.
    pub const fn all_from(index: u8, flags: &str) -> KeySpec {
        KeySpec::range(index, -1, flags)
    }

    /// Creates a key spec for the keys from argument `index` to `last`, inclusive. `last` is
    /// relative to `index`, or counts from the end if negative. `flags` are key flags separated by
    /// spaces.
    pub const fn range(index: u8, last: i16, flags: &str) -> KeySpec {
        KeySpec::new(flags, BeginSearch::Index(index), FindKeys::Range { last, step: 1, limit: 0 })
    }

    /// Creates a key spec for the keys that follow a `numkeys` argument at `index`. `flags` are key
    /// flags separated by spaces.
    pub const fn counted(index: u8, flags: &str) -> KeySpec {
        let find = FindKeys::Count { count: 0, first: 1, step: 1 };
        KeySpec::new(flags, BeginSearch::Index(index), find)
    }

    /// Creates a key spec whose start position cannot be described by an index or a keyword.
    /// `flags` are key flags separated by spaces.
    pub const fn unknown(flags: &str, find: FindKeys) -> KeySpec {
        KeySpec::new(flags, BeginSearch::Unknown, find)
    }

    /// Makes a key spec select only every `step`th argument as a key, as MSET needs to skip its
    /// values.
    pub const fn step(mut self, step: u8) -> KeySpec {
        self.find = match self.find {
            FindKeys::Range { last, limit, .. } => FindKeys::Range { last, step, limit },
            FindKeys::Count { count, first, .. } => FindKeys::Count { count, first, step },
            find => find,
        };
        self
    }

    /// Sets a function that computes the key flags from the arguments, for commands whose options
    /// change how they access their keys.
    pub const fn flags_in_use(mut self, flags_in_use: fn(&Args) -> KeyFlags) -> KeySpec {
        self.flags_in_use = Some(flags_in_use);
        self
    }

    pub const fn notes(mut self, notes: &'static str) -> KeySpec {
        self.notes = Some(notes);
        self
    }
}

/// The COMMAND DOCS description of the `key` argument of most single-key commands.
pub const KEY: Argument = key("key");

pub const fn key(name: &'static str) -> Argument {
    argument(name, ArgumentKind::Key).key_spec(0)
}

pub const fn string(name: &'static str) -> Argument {
    argument(name, ArgumentKind::String)
}

pub const fn integer(name: &'static str) -> Argument {
    argument(name, ArgumentKind::Integer)
}

pub const fn double(name: &'static str) -> Argument {
    argument(name, ArgumentKind::Double)
}

pub const fn pattern(name: &'static str) -> Argument {
    argument(name, ArgumentKind::Pattern)
}

pub const fn unix_time(name: &'static str) -> Argument {
    argument(name, ArgumentKind::UnixTime)
}

/// Describes a command argument that is the literal keyword `word` without a value, such as NX.
/// `name` is the argument's name in COMMAND DOCS.
pub const fn token(name: &'static str, word: &'static str) -> Argument {
    argument(name, ArgumentKind::PureToken).token(word)
}

pub const fn one_of(name: &'static str, children: &'static [Argument]) -> Argument {
    Argument { children, ..argument(name, ArgumentKind::OneOf) }
}

/// Describes a group of command arguments that appear together (a `block` in COMMAND DOCS).
pub const fn block(name: &'static str, children: &'static [Argument]) -> Argument {
    Argument { children, ..argument(name, ArgumentKind::Block) }
}

const fn argument(name: &'static str, kind: ArgumentKind) -> Argument {
    Argument {
        name,
        kind,
        display: None,
        token: None,
        key_spec_index: None,
        since: None,
        deprecated_since: None,
        optional: false,
        multiple: false,
        multiple_token: false,
        children: &[],
    }
}

impl Argument {
    /// Sets the keyword that precedes a command argument in its syntax, such as the EX of
    /// `EX seconds`.
    pub const fn token(mut self, word: &'static str) -> Argument {
        self.token = Some(word);
        self
    }

    /// Sets the index of the key spec that locates this key argument.
    pub const fn key_spec(mut self, index: u8) -> Argument {
        self.key_spec_index = Some(index);
        self
    }

    pub const fn display(mut self, text: &'static str) -> Argument {
        self.display = Some(text);
        self
    }

    pub const fn since(mut self, version: &'static str) -> Argument {
        self.since = Some(version);
        self
    }

    pub const fn deprecated(mut self, since: &'static str) -> Argument {
        self.deprecated_since = Some(since);
        self
    }

    pub const fn optional(mut self) -> Argument {
        self.optional = true;
        self
    }

    pub const fn multiple(mut self) -> Argument {
        self.multiple = true;
        self
    }

    /// Marks a repeatable command argument as having its keyword repeated before every value.
    pub const fn multiple_token(mut self) -> Argument {
        self.multiple_token = true;
        self
    }
}
