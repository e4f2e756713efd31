//! Splitting words into ACL rules, and the errors for invalid rules.

use std::fmt;

/// The initial channel permissions of a new user or selector (`acl-pubsub-default`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultChannels {
    All,
    None,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadRule {
    /// The text of the invalid ACL rule. It may contain a password.
    pub rule: String,
    pub fault: RuleErrorKind,
}

/// The reason an ACL rule is invalid. `Display` gives Redis's error text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleErrorKind {
    Syntax,
    UnknownName,
    KeyAfterAll,
    ChannelAfterAll,
    NoSuchPassword,
    NoHash,
    ArgumentOfSubcommand,
    DatabaseOutOfRange,
    OpenSelector,
}

impl BadRule {
    pub(super) fn new(rule: &[u8], fault: RuleErrorKind) -> BadRule {
        BadRule { rule: String::from_utf8_lossy(rule).into_owned(), fault }
    }
}

impl fmt::Display for RuleErrorKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let after_all = |what: &str, listed: &str| {
            format!(
                "Adding a pattern after the * pattern (or the 'all{what}' flag) is not valid and does not have any effect. \
                 Try 'reset{what}' to start with an empty list of {listed}"
            )
        };
        out.write_str(match self {
            RuleErrorKind::Syntax => "Syntax error",
            RuleErrorKind::UnknownName => "Unknown command or category name in ACL",
            RuleErrorKind::KeyAfterAll => return out.write_str(&after_all("keys", "patterns")),
            RuleErrorKind::ChannelAfterAll => return out.write_str(&after_all("channels", "channels")),
            RuleErrorKind::NoSuchPassword => "The password you are trying to remove from the user does not exist",
            RuleErrorKind::NoHash => "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters",
            RuleErrorKind::ArgumentOfSubcommand => "Allowing first-arg of a subcommand is not supported",
            RuleErrorKind::DatabaseOutOfRange => "The provided database ID is out of range",
            RuleErrorKind::OpenSelector => "Unmatched parenthesis in selector definition",
        })
    }
}

/// Groups words into ACL rules. Each word is one rule, except that a selector extends from its `(`
/// to the next word that ends in `)`. Fails if a selector is not closed.
pub(super) fn rules_of<'w>(
    mut words: impl Iterator<Item = &'w [u8]>,
) -> Result<Vec<Vec<u8>>, BadRule> {
    let mut rules = Vec::new();
    while let Some(first) = words.next() {
        let mut rule = first.to_vec();
        while first.starts_with(b"(") && !rule.ends_with(b")") {
            rule.push(b' ');
            rule.extend(
                words.next().ok_or_else(|| BadRule::new(first, RuleErrorKind::OpenSelector))?,
            );
        }
        rules.push(rule);
    }
    Ok(rules)
}

/// Whether `text` has no whitespace or NUL, so that it reads back from an ACL file as one word.
pub(super) fn is_one_word(text: &[u8]) -> bool {
    !text.iter().any(|byte| matches!(byte, 0 | b'\t'..=b'\r' | b' '))
}
