//! `shutdown-on-sigterm`, `shutdown-on-sigint`: how a signal shuts the node down.

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;

use super::choice::not_one_of;
use crate::directive::{Reason, Setting, ValueSyntax};

/// The options of a shutdown, from SHUTDOWN or from `shutdown-on-sigterm` and `shutdown-on-sigint`.
/// The directive value `default` sets none of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShutdownOn {
    pub save: bool,
    pub nosave: bool,
    pub now: bool,
    pub force: bool,
    /// Refuse to shut down if the cluster needs this node's vote.
    pub safe: bool,
    /// Fail over to a replica before shutting down.
    pub failover: bool,
}

/// The reply to SHUTDOWN ABORT when no shutdown is in progress.
pub const NO_SHUTDOWN: Error = Error::new("ERR No shutdown in progress.");

impl ShutdownOn {
    /// Returns each option with its name.
    fn options(&mut self) -> [(&'static str, &mut bool); 6] {
        let ShutdownOn { save, nosave, now, force, safe, failover } = self;
        [
            ("save", save),
            ("nosave", nosave),
            ("now", now),
            ("force", force),
            ("safe", safe),
            ("failover", failover),
        ]
    }

    /// Parses `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [SAFE] [FAILOVER] [ABORT]`. Returns `None`
    /// for ABORT.
    pub fn asked(args: &Args) -> Result<Option<ShutdownOn>, Error> {
        let (mut how, mut abort) = (ShutdownOn::default(), false);
        for at in 1..args.len() {
            let mut options = how.options().into_iter().chain([("abort", &mut abort)]);
            let named = options.find(|(name, _)| args.is(at, name));
            *named.ok_or(Error::SYNTAX)?.1 = true;
        }
        if how.save && how.nosave || abort && how != ShutdownOn::default() {
            return Err(Error::SYNTAX);
        }
        Ok((!abort).then_some(how))
    }
}

impl Setting for ShutdownOn {
    fn parse(_: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        let names = ShutdownOn::default().options().map(|(name, _)| name);
        let invalid = || not_one_of(&mut ["default"].into_iter().chain(names));
        let mut flags = ShutdownOn::default();
        for word in words.iter().filter(|word| !word.eq_ignore_ascii_case(b"default")) {
            let mut options = flags.options().into_iter();
            let named = options.find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
            *named.ok_or_else(invalid)?.1 = true;
        }
        if words.is_empty() {
            return Err(invalid());
        }
        if flags.save && flags.nosave {
            return Err("shutdown options SAVE and NOSAVE can't be used simultaneously".into());
        }
        Ok(flags)
    }

    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        let mut flags = *self;
        let set = flags.options().into_iter().filter_map(|(name, is_set)| is_set.then_some(name));
        let set: Vec<_> = set.collect();
        if set.is_empty() { b"default".to_vec() } else { set.join(" ").into_bytes() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &str) -> Result<ShutdownOn, Reason> {
        let words: Vec<Vec<u8>> = words.split(' ').map(Into::into).collect();
        ShutdownOn::parse(&ShutdownOn::default(), &ValueSyntax::Own, &words)
    }

    #[test]
    fn flags_combine_except_save_with_nosave() {
        assert_eq!(parse("now SAVE").unwrap().show(&ValueSyntax::Own), b"save now");
        assert_eq!(parse("failover safe").unwrap().show(&ValueSyntax::Own), b"safe failover");
        assert_eq!(parse("default").unwrap().show(&ValueSyntax::Own), b"default");
        assert!(parse("save nosave").is_err());
        assert!(parse("").is_err());
    }
}
