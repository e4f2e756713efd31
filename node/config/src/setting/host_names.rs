//! `http-hosts`: host names, and wildcard domains such as `*.example.org`.

use crate::directive::{Reason, RewriteLine, Setting, ValueSyntax};

#[derive(Debug, Clone, PartialEq, Default)]
pub struct HostNames(pub Vec<String>);

impl Setting for HostNames {
    fn parse(_: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        let text = String::from_utf8_lossy(&words.join(&b' ')).into_owned();
        let is_letter = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
        let is_name = |name: &str| {
            let name = name.strip_prefix("*.").unwrap_or(name);
            !name.is_empty() && !name.starts_with('.') && name.chars().all(is_letter)
        };
        if !text.split_whitespace().all(is_name) {
            let reason =
                "must be host names without a port, such as cache.example.org or *.example.org";
            return Err(reason.into());
        }
        Ok(HostNames(text.split_whitespace().map(str::to_owned).collect()))
    }

    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        self.0.join(" ").into_bytes()
    }

    fn lines(&self, kind: &ValueSyntax, name: &str, _: &Self) -> Vec<RewriteLine> {
        Vec::from_iter((!self.0.is_empty()).then(|| RewriteLine::new(name, &self.show(kind), true)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_is_valid_only_as_a_subdomain_prefix() {
        let parse =
            |word: &str| HostNames::parse(&HostNames::default(), &ValueSyntax::Own, &[word.into()]);
        assert_eq!(parse("a_1 *.b.example").unwrap().0, ["a_1", "*.b.example"]);
        for word in ["*", "*.", "*..", "*example", "a.*", "a:6379", "http://a"] {
            assert!(parse(word).is_err(), "{word}");
        }
    }
}
