//! The arguments of _FT.INSTALL, which replaces a shard's catalog, and the rule for accepting it.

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

/// What the new catalog is made from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Payload<'a> {
    /// The result of [`Catalog::encode`](super::Catalog::encode).
    Catalog(&'a [u8]),
    /// A command to run on the replaced catalog, the seed with which that change is shared, and the
    /// text of its [recipients](super::recipients). Earlier releases refuse it, because the argument
    /// for the catalog is empty.
    Change { command: &'a [&'a [u8]], seed: u64, recipients: &'a str },
}

impl Installation {
    /// Returns an installation for a shard that has reported `stamp`.
    pub fn replacing(stamp: Stamp) -> Installation {
        Installation { replaced: Some(stamp), ..Installation::default() }
    }

    /// Returns the command that installs `payload`.
    pub fn command(&self, payload: Payload) -> OwnedArgs {
        let mut options = self.options();
        let (encoded, command) = match payload {
            Payload::Catalog(encoded) => (encoded, &[][..]),
            Payload::Change { command, seed, recipients } => {
                options.extend(["RECIPIENTS".to_owned(), recipients.to_owned()]);
                options.extend(["CHANGE".to_owned(), seed.to_string()]);
                (&b""[..], command)
            }
        };
        let mut words = vec![&b"_FT.INSTALL"[..], encoded];
        words.extend(options.iter().map(String::as_bytes));
        words.extend(command);
        OwnedArgs::new(words)
    }

    fn options(&self) -> Vec<String> {
        let mut words = Vec::new();
        if let Some(replaced) = self.replaced {
            words.push("REPLACES".to_owned());
            words.extend(replaced.words());
        }
        if self.is_first {
            words.push("NEXT".to_owned());
        }
        if self.skips_scan {
            words.push("SKIPINITIALSCAN".to_owned());
        }
        words
    }

    /// The inverse of [`Installation::command`], for the words after the command's name. It skips
    /// the options of later releases.
    pub fn parse<'a>(mut words: Words<'a>) -> Result<(Installation, Payload<'a>), Error> {
        let encoded = words.bytes("the catalog")?;
        let mut installation = Installation::default();
        let mut recipients = "";
        while let Some(keyword) = words.keyword() {
            match keyword.as_str() {
                "REPLACES" => installation.replaced = Some(Stamp::parse(&mut words)?),
                "NEXT" => installation.is_first = true,
                "SKIPINITIALSCAN" => installation.skips_scan = true,
                "RECIPIENTS" => recipients = words.text("RECIPIENTS")?,
                "CHANGE" if installation.replaced.is_some() => {
                    let seed = words.text("CHANGE")?.parse().map_err(|_| bad_value("CHANGE"))?;
                    let command = words.rest();
                    return Ok((installation, Payload::Change { command, seed, recipients }));
                }
                _ => {}
            }
        }
        Ok((installation, Payload::Catalog(encoded)))
    }

    /// Whether a shard with the catalog `own` takes the catalog `given`.
    pub fn is_accepted(&self, own: Stamp, given: Stamp, owns_slots: bool) -> bool {
        match self.replaced {
            Some(_) => self.accepts_change(own, owns_slots),
            None if self.is_first => owns_slots && given.version > own.version,
            None => given > own || given != own && !owns_slots,
        }
    }

    /// Whether a shard with the catalog `own` runs a [`Payload::Change`].
    pub fn accepts_change(&self, own: Stamp, owns_slots: bool) -> bool {
        self.replaced == Some(own) && (owns_slots || !self.is_first)
    }
}

impl Stamp {
    /// Returns the version and the digest.
    pub fn words(self) -> [String; 2] {
        [self.version.to_string(), self.digest.to_string()]
    }

    /// The inverse of [`Stamp::words`].
    pub fn parse(words: &mut Words) -> Result<Stamp, Error> {
        const NAME: &str = "the stamp";
        let mut number = || words.text(NAME)?.parse().map_err(|_| bad_value(NAME));
        Ok(Stamp { version: number()?, digest: number()? })
    }
}
