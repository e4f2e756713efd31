//! `bind`: the addresses to listen on. A leading `-` makes an address optional, `*` means all
//! addresses of its family, and an address with a colon is IPv6.

use ringfort_server::listeners::Host;

use super::Text;
use crate::directive::{Reason, RewriteLine, Setting, ValueSyntax};
use crate::quote;

const ADDRESSES_MAX: usize = 16;

/// The addresses of `bind`. An empty list disables TCP listeners.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Bind(Vec<Text>);

impl Bind {
    /// Iterates over the `bind` addresses. A leading `-` is removed, and marks the address as
    /// optional.
    pub fn hosts(&self) -> impl Iterator<Item = Host> {
        self.0.iter().map(|text| {
            let text = text.to_string();
            match text.strip_prefix('-') {
                Some(host) => Host { name: host.into(), optional: true },
                None => Host { name: text, optional: false },
            }
        })
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Setting for Bind {
    fn parse(_: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        if words.len() > ADDRESSES_MAX {
            return Err("Too many bind addresses specified.".into());
        }
        Ok(match words {
            [only] if only.is_empty() => Bind::default(),
            words => Bind(words.iter().map(|word| Text::from(&**word)).collect()),
        })
    }

    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        self.0.iter().map(Text::as_bytes).collect::<Vec<_>>().join(&b' ')
    }

    fn lines(&self, _: &ValueSyntax, name: &str, default: &Self) -> Vec<RewriteLine> {
        if self == default {
            return Vec::new();
        }
        let value = if self.is_empty() {
            b"\"\"".to_vec()
        } else {
            quote::join(self.0.iter().map(Text::as_bytes))
        };
        vec![RewriteLine::new(name, &value, true)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &[&str]) -> Result<Bind, Reason> {
        let words: Vec<Vec<u8>> = words.iter().map(|word| word.as_bytes().to_vec()).collect();
        Bind::parse(&Bind::default(), &ValueSyntax::Own, &words)
    }

    #[test]
    fn a_dash_makes_an_address_optional() {
        let bind = parse(&["127.0.0.1", "-::1"]).unwrap();
        let addresses: Vec<_> = bind.hosts().map(|host| (host.name, host.optional)).collect();
        assert_eq!(addresses, [("127.0.0.1".to_owned(), false), ("::1".to_owned(), true)]);
    }

    /// Regression: CONFIG REWRITE escapes a newline in an address, so that it cannot inject a line
    /// into the file.
    #[test]
    fn an_address_cannot_begin_a_new_line_in_the_file() {
        let bind = parse(&["127.0.0.1", "::1\nport 7"]).unwrap();
        let lines = bind.lines(&ValueSyntax::Own, "bind", &Bind::default());
        assert_eq!(lines, [RewriteLine::new("bind", b"127.0.0.1 \"::1\\nport 7\"", true)]);
    }

    #[test]
    fn an_empty_word_binds_nothing() {
        assert!(parse(&[""]).unwrap().is_empty());
        assert!(parse(&["x"; 17]).is_err());
    }
}
