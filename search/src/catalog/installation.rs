//! The options of _FT.INSTALL, which replaces a shard's catalog, and the rule for accepting it.

use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;

use super::Stamp;
use crate::words::{Words, bad_value};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Installation {
    /// The catalog that the shard must have. Earlier releases neither send nor check it.
    pub replaced: Option<Stamp>,
    /// Whether this shard decides between concurrent changes.
    pub is_first: bool,
    /// Whether new indexes leave out the keys that already exist.
    pub skips_scan: bool,
}

impl Installation {
    /// Returns an installation for a shard that has reported `stamp`.
    pub fn replacing(stamp: Stamp) -> Installation {
        Installation { replaced: Some(stamp), ..Installation::default() }
    }

    /// Returns the command that installs an encoded catalog.
    pub fn command(&self, encoded: &[u8]) -> OwnedArgs {
        let options = self.words();
        let mut words = vec![&b"_FT.INSTALL"[..], encoded];
        words.extend(options.iter().map(String::as_bytes));
        OwnedArgs::new(words)
    }

    /// Returns the arguments that follow the catalog.
    pub fn words(&self) -> Vec<String> {
        let mut words = Vec::new();
        if let Some(Stamp { version, digest }) = self.replaced {
            words.extend(["REPLACES".to_owned(), version.to_string(), digest.to_string()]);
        }
        if self.is_first {
            words.push("NEXT".to_owned());
        }
        if self.skips_scan {
            words.push("SKIPINITIALSCAN".to_owned());
        }
        words
    }

    /// The inverse of [`Installation::words`]. It skips the options of later releases.
    pub fn parse(mut words: Words) -> Result<Installation, Error> {
        let mut installation = Installation::default();
        while let Some(keyword) = words.keyword() {
            match keyword.as_str() {
                "REPLACES" => installation.replaced = Some(Stamp::parse(&mut words)?),
                "NEXT" => installation.is_first = true,
                "SKIPINITIALSCAN" => installation.skips_scan = true,
                _ => {}
            }
        }
        Ok(installation)
    }

    /// Whether a shard with the catalog `own` takes the catalog `given`.
    pub fn is_accepted(&self, own: Stamp, given: Stamp, owns_slots: bool) -> bool {
        if self.is_first && !owns_slots {
            return false;
        }
        match self.replaced {
            Some(replaced) => own == replaced,
            None if self.is_first => given.version > own.version,
            None => given > own || given != own && !owns_slots,
        }
    }
}

impl Stamp {
    /// Takes the version and the digest.
    pub(crate) fn parse(words: &mut Words) -> Result<Stamp, Error> {
        const NAME: &str = "the stamp";
        let mut number = || words.text(NAME)?.parse().map_err(|_| bad_value(NAME));
        Ok(Stamp { version: number()?, digest: number()? })
    }
}
