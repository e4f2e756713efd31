//! The options that XADD and XTRIM share: `MAXLEN | MINID [= | ~] threshold [LIMIT n]` and
//! `KEEPREF | DELREF | ACKED`.

use ringfort_collections::stream::{EntryLog, NewId, References, StreamId, Trim, TrimThreshold};
use ringfort_resp::args::Args;
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_resp::text::number;

use super::idempotence::Message;
use super::ids;

const TWICE: Error =
    Error::syntax("ERR syntax error, MAXLEN and MINID options at the same time are not compatible");
const MAXLEN_NEGATIVE: Error = Error::new("ERR The MAXLEN argument must be >= 0.");
const LIMIT_NEGATIVE: Error = Error::new("ERR The LIMIT argument must be >= 0.");
const LIMIT_ALONE: Error =
    Error::syntax("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy");
const LIMIT_EXACT: Error =
    Error::new("ERR syntax error, LIMIT cannot be used without the special ~ option")
        .with_kind(ErrorKind::PrimaryOnlySyntax);
const NO_STRATEGY: Error =
    Error::syntax("ERR syntax error, XTRIM must be called with a trimming strategy");

/// Without LIMIT, approximate (`~`) trimming of a stream removes at most this many stream nodes'
/// worth of entries, or `LIMIT_DEFAULT` entries if nodes have no entry limit.
const NODES_DEFAULT: u64 = 100;
const LIMIT_DEFAULT: u64 = 10_000;
const LIMIT_MAX: u64 = 1_000_000;

/// The parsed options of XADD or XTRIM.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TrimOptions<'a> {
    pub references: Option<References>,
    /// XADD's IDMP or IDMPAUTO option.
    pub message: Option<Message<'a>>,
    keep: Option<TrimThreshold>,
    approximate: bool,
    limit: Option<u64>,
    /// The argument position of the MAXLEN or MINID threshold.
    threshold_at: usize,
    pub no_create: bool,
    /// The argument position of XADD's ID, or one past the last argument if the ID is missing.
    pub id_at: usize,
}

impl<'a> TrimOptions<'a> {
    /// Parses the options of XADD, and the entry ID that follows them.
    #[inline]
    pub fn of_xadd(args: &Args<'a>, now_ms: i64) -> Result<(Self, NewId), Error> {
        let mut options = TrimOptions::default();
        let mut at = 2;
        let mut id = NewId::Auto { now_ms: now_ms.max(0) as u64 };
        while args.get(at).is_some_and(|arg| arg != b"*") {
            if let Some(next) = options.option(args, at)? {
                at = next;
            } else if args.is(at, "nomkstream") {
                options.no_create = true;
                at += 1;
            } else if let Some((message, next)) = Message::parse(args, at, options.message)? {
                options.message = Some(message);
                at = next;
            } else {
                id = ids::of_new_entry(args.at(at))?;
                break;
            }
        }
        options.id_at = at;
        options.check_limit_has_strategy()?;
        Ok((options, id))
    }

    pub fn of_xtrim(args: &Args) -> Result<Self, Error> {
        let mut options = TrimOptions::default();
        let mut at = 2;
        while at < args.len() {
            at = options.option(args, at)?.ok_or(Error::SYNTAX)?;
        }
        options.check_limit_has_strategy()?;
        if options.keep.is_none() {
            return Err(NO_STRATEGY);
        }
        Ok(options)
    }

    /// Parses the option at `at`. Returns the position after it, or `None` if the argument is not
    /// an option of both commands.
    fn option(&mut self, args: &Args, at: usize) -> Result<Option<usize>, Error> {
        if self.references.is_none()
            && let Some(references) = references_of(args, at)
        {
            self.references = Some(references);
            return Ok(Some(at + 1));
        }
        let follow = args.len() - 1 - at;
        if follow == 0 {
            return Ok(None);
        }
        if args.is(at, "limit") {
            let limit = number::integer(args.at(at + 1))?;
            self.limit = Some(u64::try_from(limit).map_err(|_| LIMIT_NEGATIVE)?);
            return Ok(Some(at + 2));
        }
        let by_length = args.is(at, "maxlen");
        if !by_length && !args.is(at, "minid") {
            return Ok(None);
        }
        if self.keep.is_some() {
            return Err(TWICE);
        }
        let operator = if follow >= 2 { args.at(at + 1) } else { b"" };
        self.approximate = operator == b"~";
        self.threshold_at = at + 1 + usize::from(matches!(operator, b"~" | b"="));
        let threshold = args.at(self.threshold_at);
        self.keep = Some(if by_length {
            let count = number::integer(threshold)?;
            TrimThreshold::Newest(u64::try_from(count).map_err(|_| MAXLEN_NEGATIVE)?)
        } else {
            TrimThreshold::From(ids::strict(threshold)?)
        });
        Ok(Some(self.threshold_at + 1))
    }

    /// Whether an option is unknown to Redis 7.0, so that the command must be propagated as its
    /// effects.
    pub fn has_newer_option(&self) -> bool {
        self.references.is_some() || self.message.is_some()
    }

    fn check_limit_has_strategy(&self) -> Result<(), Error> {
        match (self.limit, self.keep) {
            (Some(1..), None) => Err(LIMIT_ALONE),
            _ => Ok(()),
        }
    }

    /// Returns the trim that XADD or XTRIM requests, or `None` if there is none. `node_entries` is
    /// `stream-node-max-entries`, from which the default LIMIT follows. `is_primary` means that the
    /// command comes from the primary: its trims are already exact, so LIMIT is ignored.
    pub fn trim(&self, is_primary: bool, node_entries: usize) -> Result<Option<Trim>, Error> {
        let limit = match self.limit {
            _ if is_primary => 0,
            Some(_) if !self.approximate => return Err(LIMIT_EXACT),
            Some(limit) => limit,
            None if self.approximate => match (node_entries as u64).saturating_mul(NODES_DEFAULT) {
                0 => LIMIT_DEFAULT,
                limit => limit.min(LIMIT_MAX),
            },
            None => 0,
        };
        Ok(self.keep.map(|keep| Trim { keep, approximate: self.approximate, limit }))
    }

    /// Returns the exact MAXLEN or MINID threshold that reproduces an approximate (`~`) trim, given
    /// the stream's entries `log` after that trim. It makes the propagated command deterministic.
    /// Returns `None` if the trim was not approximate.
    pub fn settle(&self, log: &EntryLog) -> Option<ExactTrim> {
        if !self.approximate {
            return None;
        }
        let threshold = match self.keep? {
            TrimThreshold::Newest(_) => log.len().to_string(),
            TrimThreshold::From(_) if log.is_empty() => StreamId::MAX.to_string(),
            TrimThreshold::From(_) => log.first_id().to_string(),
        };
        Some(ExactTrim { threshold_at: self.threshold_at, threshold })
    }
}

/// Parses the argument at `at` as KEEPREF, DELREF or ACKED.
pub(super) fn references_of(args: &Args, at: usize) -> Option<References> {
    use References::{Acknowledged, Delete, Keep};
    args.choice(at, &[("keepref", Keep), ("delref", Delete), ("acked", Acknowledged)])
}

/// The exact MAXLEN or MINID threshold that reproduces an approximate (`~`) stream trim on
/// replicas.
#[derive(Debug)]
pub(super) struct ExactTrim {
    threshold_at: usize,
    threshold: String,
}

impl ExactTrim {
    /// Returns the replacement for argument `at` when an approximate XADD or XTRIM trim is
    /// propagated: `=` for the `~`, the exact threshold for the given one, and `None` for any other
    /// argument.
    pub fn part(&self, at: usize) -> Option<&[u8]> {
        if at == self.threshold_at {
            Some(self.threshold.as_bytes())
        } else if at + 1 == self.threshold_at {
            Some(b"=")
        } else {
            None
        }
    }
}
