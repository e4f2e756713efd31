//! The annotations that record an AOF's position in the replication stream, and the time at which
//! its commands ran. An annotation is a line that starts with `#`, between two commands.

use ringfort_resp::text::number::parse_integer;

use crate::identity::Replid;

/// The position in the replication stream that an AOF has reached, stored in it as the annotation
/// `#PLACE:replid:offset:database:checksum`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AofPosition {
    pub replid: Replid,
    pub offset: u64,
    /// The database that the replication stream has selected at this offset.
    pub database: u32,
    /// A checksum of all AOF files up to the annotation that records the replication offset. If
    /// they no longer match it, they were edited or replaced, and their data does not correspond to
    /// the replication stream at `offset`.
    pub checksum: u64,
}

impl AofPosition {
    /// Returns the annotation, including its CRLF.
    pub fn line(&self) -> String {
        let AofPosition { replid, offset, database, checksum } = self;
        format!("#PLACE:{replid}:{offset}:{database}:{checksum:016x}\r\n")
    }

    /// Parses an AOF's `#PLACE` annotation, which records its position in the replication stream.
    /// Returns `None` for other annotations, and for those of earlier releases, which have no
    /// checksum.
    pub fn parse(line: &[u8]) -> Option<AofPosition> {
        let text = std::str::from_utf8(line).ok()?.trim_end().strip_prefix("#PLACE:")?;
        let mut parts = text.split(':');
        let place = AofPosition {
            replid: Replid::parse(parts.next()?.as_bytes())?,
            offset: parts.next()?.parse().ok()?,
            database: parts.next()?.parse().ok()?,
            checksum: u64::from_str_radix(parts.next()?, 16).ok()?,
        };
        parts.next().is_none().then_some(place)
    }
}

/// Returns the AOF annotation line `#TS:<now_s>`, which records when the following commands ran
/// (`aof-timestamp-enabled`).
pub fn stamp(now_s: i64) -> String {
    format!("#TS:{now_s}\r\n")
}

/// Parses the time of a [`stamp`] annotation, in seconds. Returns `None` for other annotations.
pub fn parse_stamp(line: &[u8]) -> Option<i64> {
    parse_integer(line.strip_prefix(b"#TS:")?.trim_ascii_end())
}
