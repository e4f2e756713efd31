//! What rules are made of, and what can be wrong with one.

use std::fmt;

/// The channels with which a new user or selector begins: `acl-pubsub-default`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channels {
    All,
    None,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadRule {
    /// It may be a password.
    pub rule: String,
    pub fault: Fault,
}

/// Displays in Redis's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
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
    pub(super) fn new(rule: &[u8], fault: Fault) -> BadRule {
        BadRule { rule: String::from_utf8_lossy(rule).into_owned(), fault }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let after_all = |what: &str, listed: &str| {
            format!(
                "Adding a pattern after the * pattern (or the 'all{what}' flag) is not valid and does not have any effect. \
                 Try 'reset{what}' to start with an empty list of {listed}"
            )
        };
        out.write_str(match self {
            Fault::Syntax => "Syntax error",
            Fault::UnknownName => "Unknown command or category name in ACL",
            Fault::KeyAfterAll => return out.write_str(&after_all("keys", "patterns")),
            Fault::ChannelAfterAll => return out.write_str(&after_all("channels", "channels")),
            Fault::NoSuchPassword => "The password you are trying to remove from the user does not exist",
            Fault::NoHash => "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters",
            Fault::ArgumentOfSubcommand => "Allowing first-arg of a subcommand is not supported",
            Fault::DatabaseOutOfRange => "The provided database ID is out of range",
            Fault::OpenSelector => "Unmatched parenthesis in selector definition",
        })
    }
}

/// A word is a rule, but for a selector, which goes from its opening parenthesis to the next word that ends in a closing one.
pub(super) fn rules_of<'w>(
    mut words: impl Iterator<Item = &'w [u8]>,
) -> Result<Vec<Vec<u8>>, BadRule> {
    let mut rules = Vec::new();
    while let Some(first) = words.next() {
        let mut rule = first.to_vec();
        while first.starts_with(b"(") && !rule.ends_with(b")") {
            rule.push(b' ');
            rule.extend(words.next().ok_or_else(|| BadRule::new(first, Fault::OpenSelector))?);
        }
        rules.push(rule);
    }
    Ok(rules)
}

/// Whether it comes back as one word from a line of a file.
pub(super) fn is_one_word(text: &[u8]) -> bool {
    !text.iter().any(|byte| matches!(byte, 0 | b'\t'..=b'\r' | b' '))
}
