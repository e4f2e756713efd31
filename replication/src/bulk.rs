//! The framing of a full sync, on the replica: finds where the RDB payload starts and ends in the
//! link's bytes.
//!
//! There are two forms:
//!
//! - `$<length>\r\n`, followed by that many bytes.
//! - `$EOF:<40 bytes>\r\n`, followed by the payload and the same 40 bytes as an end marker. A
//!   primary uses this if it does not know the length in advance.
//!
//! Newlines before either form are keep-alives. A line that starts with `-` is an error, and no
//! payload follows. Neither form has a CRLF after the payload: the replication stream follows
//! directly.
//!
//! The reader does not parse the payload. The caller reports where the RDB parser found the end
//! ([`BulkReader::payload_ended`]), which detects a wrong length or a missing marker. Each pushed
//! chunk is passed on in one or two slices, and searched for the marker with memchr's substring
//! search.
//!
//! Source: captures of Redis 7.0 and Valkey 9.1 primaries, with and without `capa eof`.

use memchr::memmem::Finder;
use ringfort_resp::text::number::parse_integer;

const MARK_BYTES: usize = 40;

/// The maximum length of the line that precedes a full sync's RDB payload. It is enough for an
/// error message.
const HEADER_BYTES_MAX: usize = 1024;

/// Whether a full sync's payload has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadProgress {
    /// The full sync's RDB payload has not ended yet: all input was consumed, and more is expected.
    More,
    /// The full sync's RDB payload ended after `consumed` bytes of this input. The rest is the
    /// replication stream.
    Done { consumed: usize },
}

/// An error in the framing of a full sync. The cause is always the primary or the link.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BulkError {
    /// The primary sent this error instead of the full sync's RDB payload.
    #[error("the primary refused the full sync: {0}")]
    Refused(String),
    /// The line before a full sync's RDB payload contains neither a length nor an EOF marker. Holds
    /// the line.
    #[error("invalid full sync header '{0}': expected a length or an EOF marker")]
    WrongHeader(String),
    /// The line before a full sync's RDB payload exceeds the maximum length.
    #[error("the first line of the full sync is longer than {HEADER_BYTES_MAX} bytes")]
    HeaderTooLong,
    /// The RDB ended after `ended` bytes, but the header announced `announced`.
    #[error(
        "full sync length mismatch: announced {announced} bytes, but the RDB ended after {ended}"
    )]
    WrongLength { announced: u64, ended: u64 },
    /// The RDB is not followed by the announced end marker.
    #[error("the RDB is not followed by the announced EOF marker")]
    WrongMark,
}

enum BulkState {
    /// Reading the line that precedes a full sync's RDB payload. Holds the bytes received so far.
    Header(Vec<u8>),
    Length {
        announced: u64,
        missing: u64,
    },
    EofMarker(Box<EofMarker>),
    Done,
}

/// Extracts the RDB payload of one full sync from the bytes of the link.
pub struct BulkReader {
    state: BulkState,
    announced: Option<u64>,
    /// The number of bytes of the full sync's RDB payload that were passed to the caller.
    passed: u64,
    /// The offset in the full sync's payload at which the RDB ended. `None` until the caller has
    /// reported it.
    ended: Option<u64>,
}

impl BulkReader {
    pub fn new() -> BulkReader {
        BulkReader { state: BulkState::Header(Vec::new()), announced: None, passed: 0, ended: None }
    }

    /// Whether the line that precedes the full sync's RDB payload has been received.
    pub fn has_begun(&self) -> bool {
        !matches!(self.state, BulkState::Header(_))
    }

    /// Returns the RDB length in bytes that the primary announced for a full sync. Returns `None`
    /// before the header, and if an EOF marker is used instead.
    pub fn announced_bytes(&self) -> Option<u64> {
        self.announced
    }

    /// Returns the number of bytes of the full sync's RDB payload that were passed to the caller so
    /// far.
    pub fn passed_bytes(&self) -> u64 {
        self.passed
    }

    /// Consumes the next bytes of a full sync from the primary, strips the framing, and passes the
    /// RDB payload to `out`, in order. Up to 39 bytes are held until the next push, because they
    /// may be the start of the end marker. After `Done`, nothing more is consumed. After an error,
    /// the link is unusable.
    pub fn push(
        &mut self,
        bytes: &[u8],
        out: &mut impl FnMut(&[u8]),
    ) -> Result<PayloadProgress, BulkError> {
        let mut rest = bytes;
        if let BulkState::Header(line) = &mut self.state {
            let Some(line) = take_line(line, &mut rest)? else { return Ok(PayloadProgress::More) };
            self.state = parse_header(&line)?;
            if let BulkState::Length { announced, .. } = self.state {
                self.announced = Some(announced);
            }
        }
        let passed = &mut self.passed;
        let mut out = |piece: &[u8]| {
            if !piece.is_empty() {
                *passed += piece.len() as u64;
                out(piece);
            }
        };
        let consumed = match &mut self.state {
            BulkState::Header(_) => unreachable!("just parsed"),
            BulkState::Done => Some(0),
            BulkState::Length { missing, .. } => {
                let now = rest.len().min(usize::try_from(*missing).unwrap_or(usize::MAX));
                out(&rest[..now]);
                *missing -= now as u64;
                (*missing == 0).then_some(now)
            }
            BulkState::EofMarker(marker) => marker.push(rest, &mut out),
        };
        if let (BulkState::EofMarker(marker), Some(ended)) = (&self.state, self.ended) {
            let wrong = match consumed {
                Some(_) => self.passed > ended,
                // A valid end marker would be complete by now.
                None => self.passed + marker.held.len() as u64 >= ended + MARK_BYTES as u64,
            };
            if wrong {
                return Err(BulkError::WrongMark);
            }
        }
        let Some(consumed) = consumed else { return Ok(PayloadProgress::More) };
        self.state = BulkState::Done;
        Ok(PayloadProgress::Done { consumed: bytes.len() - rest.len() + consumed })
    }

    /// Records that the RDB parser found the end, including the checksum, after `ended` bytes of
    /// the full sync's payload. May be called before the framing is complete. Fails if the
    /// announced length or the position of the EOF marker disagrees.
    pub fn payload_ended(&mut self, ended: u64) -> Result<(), BulkError> {
        match &self.state {
            BulkState::Length { announced, .. } => check_length(*announced, ended)?,
            // The whole payload has already been passed on.
            BulkState::Done if ended < self.passed => {
                return Err(BulkError::WrongLength { announced: self.passed, ended });
            }
            BulkState::EofMarker(_) if ended < self.passed => return Err(BulkError::WrongMark),
            _ => {}
        }
        self.ended = Some(ended);
        Ok(())
    }
}

/// Fails unless the RDB, which has `ended` after that many bytes, fills the transfer. Damage can look
/// like an early end without a checksum.
pub fn check_length(announced: u64, ended: u64) -> Result<(), BulkError> {
    if ended != announced {
        return Err(BulkError::WrongLength { announced, ended });
    }
    Ok(())
}

impl Default for BulkReader {
    fn default() -> BulkReader {
        BulkReader::new()
    }
}

/// Consumes bytes from the front of `rest` to accumulate the first non-empty line in `line`.
/// Returns it without its line ending once it is complete. Fails if it is too long.
fn take_line(line: &mut Vec<u8>, rest: &mut &[u8]) -> Result<Option<Vec<u8>>, BulkError> {
    loop {
        let end = memchr::memchr(b'\n', rest);
        let (now, later) = rest.split_at(end.unwrap_or(rest.len()));
        if line.len() + now.len() > HEADER_BYTES_MAX {
            return Err(BulkError::HeaderTooLong);
        }
        line.extend_from_slice(now);
        let Some(later) = later.get(1..) else {
            *rest = later;
            return Ok(None);
        };
        *rest = later;
        if line.last() == Some(&b'\r') {
            line.pop();
        }
        if !line.is_empty() {
            return Ok(Some(std::mem::take(line)));
        }
    }
}

fn parse_header(line: &[u8]) -> Result<BulkState, BulkError> {
    let text = || String::from_utf8_lossy(line).escape_debug().to_string();
    if line.starts_with(b"-") {
        return Err(BulkError::Refused(text()));
    }
    if let Some(Ok(marker)) = line.strip_prefix(b"$EOF:").map(TryInto::try_into) {
        return Ok(BulkState::EofMarker(Box::new(EofMarker::new(marker))));
    }
    let length = line.strip_prefix(b"$").and_then(parse_integer);
    let announced = length.and_then(|length| u64::try_from(length).ok());
    let announced = announced.ok_or_else(|| BulkError::WrongHeader(text()))?;
    Ok(BulkState::Length { announced, missing: announced })
}

/// Searches for the marker that ends a diskless full sync's RDB, even if it is split between input
/// chunks.
struct EofMarker {
    finder: Finder<'static>,
    /// The last bytes received in a diskless full sync, held back because the EOF marker may start
    /// in them. Fewer than the marker's length.
    held: Vec<u8>,
}

impl EofMarker {
    fn new(bytes: [u8; MARK_BYTES]) -> EofMarker {
        let finder = Finder::new(&bytes).into_owned();
        EofMarker { finder, held: Vec::with_capacity(2 * MARK_BYTES) }
    }

    /// Passes the bytes that are certainly RDB data to `out`. If the diskless sync's EOF marker
    /// ends in `bytes`, returns the index after it.
    fn push(&mut self, bytes: &[u8], out: &mut impl FnMut(&[u8])) -> Option<usize> {
        const HELD_MAX: usize = MARK_BYTES - 1;
        let held = self.held.len();
        // A marker that starts in the held bytes ends within the first new bytes.
        self.held.extend_from_slice(&bytes[..bytes.len().min(HELD_MAX)]);
        if let Some(at) = self.finder.find(&self.held) {
            out(&self.held[..at]);
            return Some(at + MARK_BYTES - held);
        }
        if bytes.len() <= HELD_MAX {
            let certain = self.held.len().saturating_sub(HELD_MAX);
            out(&self.held[..certain]);
            self.held.drain(..certain);
            return None;
        }
        out(&self.held[..held]);
        self.held.clear();
        if let Some(at) = self.finder.find(bytes) {
            out(&bytes[..at]);
            return Some(at + MARK_BYTES);
        }
        let (certain, maybe) = bytes.split_at(bytes.len() - HELD_MAX);
        out(certain);
        self.held.extend_from_slice(maybe);
        None
    }
}

#[cfg(test)]
mod tests {
    use memchr::memmem::find;
    use proptest::prelude::*;

    use super::*;

    const MARK: &[u8; MARK_BYTES] = b"0123456789abcdef0123456789abcdef01234567";

    /// Pushes the full sync bytes `wire` to a new reader, split at the offsets `cuts` (modulo its
    /// length plus one). Returns the payload, and the bytes after it if it ended.
    fn read(wire: &[u8], cuts: &[usize]) -> Result<(Vec<u8>, Option<Vec<u8>>), BulkError> {
        let mut cuts: Vec<_> = cuts.iter().map(|cut| cut % (wire.len() + 1)).collect();
        cuts.extend([0, wire.len()]);
        cuts.sort_unstable();
        let mut reader = BulkReader::new();
        let mut payload = Vec::new();
        for cut in cuts.windows(2) {
            let progress = reader
                .push(&wire[cut[0]..cut[1]], &mut |piece| payload.extend_from_slice(piece))?;
            if let PayloadProgress::Done { consumed } = progress {
                assert_eq!(reader.passed_bytes(), payload.len() as u64);
                return Ok((payload, Some(wire[cut[0] + consumed..].to_vec())));
            }
        }
        assert_eq!(reader.passed_bytes(), payload.len() as u64);
        Ok((payload, None))
    }

    fn check(wire: &[u8], expected: Result<(&[u8], Option<&[u8]>), BulkError>) {
        let expected = expected.map(|(payload, rest)| (payload.to_vec(), rest.map(<[u8]>::to_vec)));
        assert_eq!(read(wire, &[]), expected);
        let every: Vec<_> = (0..wire.len()).collect();
        match (read(wire, &every), expected) {
            // For an incomplete payload, the bytes held back depend on the split points.
            (Ok((_, None)), Ok((_, None))) => {}
            (read, expected) => assert_eq!(read, expected),
        }
    }

    #[test]
    fn length_prefixed_payload_ends_at_its_length() {
        check(b"$5\r\nREDIS*1\r\n", Ok((b"REDIS", Some(b"*1\r\n"))));
        check(b"\n\n\n$5\r\nREDIS", Ok((b"REDIS", Some(b""))));
        check(b"$0\r\nx", Ok((b"", Some(b"x"))));
        check(b"$6\r\nREDIS", Ok((b"REDIS", None)));
        check(b"$5", Ok((b"", None)));
    }

    #[test]
    fn eof_delimited_payload_ends_at_its_marker() {
        let wire = [b"$EOF:", &MARK[..], b"\r\nREDIS", MARK, b"*1\r\n"].concat();
        check(&wire, Ok((b"REDIS", Some(b"*1\r\n"))));
        let wire = [b"$EOF:", &MARK[..], b"\r\n", &MARK[..39], MARK].concat();
        check(&wire, Ok((&MARK[..39], Some(b""))));
        let wire = [b"$EOF:", &MARK[..], b"\r\n", MARK].concat();
        check(&wire, Ok((b"", Some(b""))));
    }

    #[test]
    fn error_instead_of_a_payload_is_reported() {
        let text = "-ERR BGSAVE failed, replication can't continue";
        let escaped = text.escape_debug().to_string();
        check(format!("\n{text}\r\n").as_bytes(), Err(BulkError::Refused(escaped)));
    }

    #[test]
    fn invalid_header_is_rejected() {
        for line in ["$", "$-1", "$x", "$EOF:abc", "+OK", "$99999999999999999999", "$01"] {
            let wire = format!("{line}\r\n");
            check(wire.as_bytes(), Err(BulkError::WrongHeader(line.into())));
        }
        check(&[b'$'; HEADER_BYTES_MAX + 1], Err(BulkError::HeaderTooLong));
    }

    #[test]
    fn rdb_length_mismatch_is_rejected() {
        let wrong = |ended| Err(BulkError::WrongLength { announced: 5, ended });
        let mut reader = BulkReader::new();
        reader.push(b"$5\r\nRED", &mut |_| {}).unwrap();
        assert_eq!(reader.payload_ended(3), wrong(3));
        assert_eq!(reader.payload_ended(5), Ok(()));
        let mut reader = BulkReader::new();
        reader.push(b"$5\r\nREDIS", &mut |_| {}).unwrap();
        assert_eq!(reader.payload_ended(4), wrong(4));
        assert_eq!(reader.payload_ended(5), Ok(()));
    }

    #[test]
    fn rdb_without_its_end_marker_is_rejected() {
        let mut reader = BulkReader::new();
        let wire = [b"$EOF:", &MARK[..], b"\r\nREDIS", &MARK[..39]].concat();
        assert_eq!(reader.push(&wire, &mut |_| {}), Ok(PayloadProgress::More));
        assert_eq!(reader.passed_bytes(), 5);
        assert_eq!(reader.payload_ended(4), Err(BulkError::WrongMark));
        assert_eq!(reader.payload_ended(5), Ok(()));
        assert_eq!(reader.push(b"x", &mut |_| {}), Err(BulkError::WrongMark));
    }

    /// Generates payloads that mix prefixes of the end marker with arbitrary bytes.
    fn payloads() -> impl Strategy<Value = Vec<u8>> {
        let piece = prop_oneof![
            (0..MARK_BYTES).prop_map(|length| MARK[..length].to_vec()),
            prop::collection::vec(any::<u8>(), 0..200),
        ];
        prop::collection::vec(piece, 0..8).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn payload_is_extracted_for_any_split(
            payload in payloads(),
            keep_alives in 0usize..3,
            by_length in any::<bool>(),
            stream in prop::collection::vec(any::<u8>(), 0..60),
            cuts in prop::collection::vec(any::<usize>(), 0..12),
        ) {
            prop_assume!(find(&payload, MARK).is_none());
            let mut wire = vec![b'\n'; keep_alives];
            if by_length {
                wire.extend_from_slice(format!("${}\r\n", payload.len()).as_bytes());
                wire.extend_from_slice(&payload);
            } else {
                wire.extend_from_slice(&[b"$EOF:", &MARK[..], b"\r\n", &payload, MARK].concat());
            }
            wire.extend_from_slice(&stream);
            // If the payload ends with a prefix of the marker, the marker may match early. The
            // first match counts.
            let plain = find(&[&payload[..], MARK].concat(), MARK).unwrap();
            let expected = if by_length { payload.len() } else { plain };
            let (read, rest) = read(&wire, &cuts).unwrap();
            prop_assert_eq!(&read[..], &payload[..expected]);
            prop_assert_eq!(rest.unwrap().len(), stream.len() + payload.len() - expected);
        }

        #[test]
        fn no_input_panics(
            head in prop_oneof![Just("$"), Just("$EOF:"), Just("-"), Just("")],
            bytes in prop::collection::vec(any::<u8>(), 0..300),
            cuts in prop::collection::vec(any::<usize>(), 0..12),
        ) {
            let wire = [head.as_bytes(), &bytes].concat();
            let _ = read(&wire, &cuts);
        }
    }
}
