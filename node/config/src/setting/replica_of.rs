//! `replicaof`: the primary to replicate from, if any.

use super::{Text, loose_integer};
use crate::directive::{Reason, RewriteLine, Setting, ValueSyntax};
use crate::quote;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplicaOf(pub Option<(Text, u16)>);

impl Setting for ReplicaOf {
    fn parse(_: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        match words {
            // The empty default means no primary.
            [only] if only.is_empty() => Ok(ReplicaOf(None)),
            [no, one] if no.eq_ignore_ascii_case(b"no") && one.eq_ignore_ascii_case(b"one") => {
                Ok(ReplicaOf(None))
            }
            [host, port] => {
                let port = loose_integer(port).and_then(|port| u16::try_from(port).ok());
                let port = port.ok_or("Invalid master port")?;
                Ok(ReplicaOf(Some((Text::from(&**host), port))))
            }
            _ => Err("wrong number of arguments".into()),
        }
    }

    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        self.0.as_ref().map_or(Vec::new(), |(host, port)| format!("{host} {port}").into_bytes())
    }

    fn lines(&self, _: &ValueSyntax, name: &str, _: &Self) -> Vec<RewriteLine> {
        let Some((host, port)) = &self.0 else { return Vec::new() };
        let value = quote::join([host.as_bytes(), port.to_string().as_bytes()]);
        vec![RewriteLine::new(name, &value, true)]
    }
}
