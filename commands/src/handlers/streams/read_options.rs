//! Parses the arguments of XREAD and XREADGROUP.

use ringfort_collections::stream::{EntryLog, StreamId};
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;

use super::ids;
use crate::handlers::blocking;

const IDLE_INVALID: Error = Error::new("ERR min-idle-time is not an integer or out of range");
const IDLE_NEGATIVE: Error = Error::new("ERR min-idle-time must be a positive integer");
const GROUP_MISSING: Error = Error::new("ERR Missing GROUP option for XREADGROUP");
const NEW_IN_XREAD: Error = Error::new(
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
);

#[derive(Clone, Copy, Debug)]
pub(super) struct XreadOptions<'a> {
    /// The COUNT of XREAD or XREADGROUP: the maximum number of entries per stream, or 0 for no
    /// limit.
    pub count: usize,
    /// The BLOCK option of XREAD or XREADGROUP: `None` if absent, `Some(None)` to block
    /// indefinitely, otherwise the deadline in Unix milliseconds.
    pub block: Option<Option<i64>>,
    /// The group and consumer names of XREADGROUP's GROUP option, which it requires. `None` for
    /// XREAD.
    pub group: Option<(&'a [u8], &'a [u8])>,
    pub no_ack: bool,
    /// The CLAIM option of XREADGROUP: the idle time in milliseconds from which pending entries are
    /// taken over.
    pub claim: Option<i64>,
    streams: Args<'a>,
}

impl<'a> XreadOptions<'a> {
    pub fn parse(args: &Args<'a>, is_group: bool, now: i64) -> Result<XreadOptions<'a>, Error> {
        let (mut count, mut block, mut group, mut no_ack) = (0, None, None, false);
        let (mut claim, mut at) = (None, 1);
        let check_is_group = |option: &str| match is_group {
            true => Ok(()),
            false => Err(Error::text(format!(
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))),
        };
        loop {
            let follow = args.len().saturating_sub(at + 1);
            if follow > 0 && args.is(at, "block") {
                block = Some(blocking::deadline_in_ms(args.at(at + 1), now)?);
                at += 2;
            } else if follow > 0 && args.is(at, "count") {
                count = usize::try_from(number::integer(args.at(at + 1))?).unwrap_or(0);
                at += 2;
            } else if follow > 0 && args.is(at, "claim") {
                check_is_group("CLAIM")?;
                let min_idle = number::parse_integer(args.at(at + 1)).ok_or(IDLE_INVALID)?;
                claim = Some(Some(min_idle).filter(|ms| *ms >= 0).ok_or(IDLE_NEGATIVE)?);
                at += 2;
            } else if follow > 0 && args.is(at, "streams") {
                break;
            } else if follow > 1 && args.is(at, "group") {
                check_is_group("GROUP")?;
                group = Some((args.at(at + 1), args.at(at + 2)));
                at += 3;
            } else if args.is(at, "noack") {
                check_is_group("NOACK")?;
                no_ack = true;
                at += 1;
            } else {
                return Err(Error::SYNTAX);
            }
        }
        let streams = args.from(at + 1);
        if streams.len() % 2 == 1 {
            let (name, id) = if is_group { ("xreadgroup", '>') } else { ("xread", '$') };
            return Err(Error::text(format!(
                "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be specified."
            )));
        }
        if is_group && group.is_none() {
            return Err(GROUP_MISSING);
        }
        Ok(XreadOptions { count, block, group, no_ack, claim, streams })
    }

    /// Returns each stream key with its unparsed ID argument.
    pub fn streams(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let streams = self.streams;
        let half = streams.len() / 2;
        (0..half).map(move |index| (streams.at(index), streams.at(half + index)))
    }
}

/// The entries that XREADGROUP requests from a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GroupReadStart {
    /// XREADGROUP reads the consumer's pending entries after this ID.
    After(StreamId),
    /// The entries not yet delivered to the group (`>`).
    New,
}

/// Resolves an ID argument of XREAD, which may be `$` or `+`, to the ID after which entries are
/// returned. `log` holds the stream's entries, and is `None` if the stream does not exist.
pub(super) fn of_xread(text: &[u8], log: Option<&EntryLog>) -> Result<StreamId, Error> {
    match text {
        b"$" => Ok(log.map_or(StreamId::MIN, |log| log.last_id)),
        // `+` requests the last entry, so start just before it. After XDEL or XSETID, that entry's
        // ID is less than the stream's last ID.
        b"+" => Ok(log.and_then(|log| log.last_live_id()?.previous()).unwrap_or(StreamId::MIN)),
        b">" => Err(NEW_IN_XREAD),
        _ => ids::strict(text),
    }
}

/// Parses an ID argument of XREADGROUP: `>` for new entries, or the ID after which to read the
/// consumer's pending entries. Rejects `$` and `+`.
pub(super) fn of_xreadgroup(text: &[u8]) -> Result<GroupReadStart, Error> {
    match text {
        b">" => Ok(GroupReadStart::New),
        b"$" | b"+" => Err(meaningless(text[0] as char)),
        _ => Ok(match ids::strict(text)? {
            StreamId::MAX => GroupReadStart::New,
            id => GroupReadStart::After(id),
        }),
    }
}

fn meaningless(word: char) -> Error {
    Error::text(format!(
        "ERR The {word} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer \
         by specifying a proper ID, or use the > ID to get new messages. The {word} ID would just return an empty \
         result set."
    ))
}
