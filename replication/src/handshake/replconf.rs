//! Parses REPLCONF, with which a replica describes itself to its primary and sends
//! acknowledgements.
//!
//! This module does not check whether the sender is a replica, whether a client ID exists, or
//! whether this node supports a capability. The node does that, and applies the options in order.
//!
//! Source: replies of Redis 7.0.15; Valkey `src/replication.c` for `version`, `rdb-channel` and
//! `set-rdb-client-id`, and Redis 8.8's for `rdb-no-compress` and `rdb-no-checksum`.

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;
use ringfort_resp::text::plain::is_plain;

use crate::identity::Replid;
use crate::interleaved::{ResumePoint, Token};
use crate::synchronous::{Ticket, Words};

/// The value of `REPLCONF ip-address` must be shorter than this many bytes, as in Redis.
const ADDRESS_BYTES_LIMIT: usize = 256;

/// The features that a replica supports, each sent as `capa <name>`. Unknown names are ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCapabilities {
    /// The replica accepts a full sync payload with an end marker instead of a length.
    pub eof: bool,
    /// The replica accepts a new replication ID in the `+CONTINUE` reply.
    pub psync2: bool,
    /// The replica supports Valkey's full sync over a second connection.
    pub dual_channel: bool,
    /// The replica supports Redis 8's full sync over a second connection. This also implies that it
    /// reads Redis 8's RDB format.
    pub rdb_channel_repl: bool,
    /// The replica supports Ringfort's [interleaved sync](crate::interleaved).
    pub interleaved: bool,
    /// The replica is Ringfort, and reads RDB 14 as well as Valkey's format.
    pub rdb_14: bool,
    /// The replica can be a member in [synchronous replication](crate::synchronous).
    pub quorum: bool,
    /// The replica knows the names of the dialects of earlier Redis releases.
    pub redis_dialects: bool,
    /// The replica reads the stream's filter defaults after the name of its dialect.
    pub filter_defaults: bool,
}

impl ReplicaCapabilities {
    /// Returns the union of both sets of capabilities.
    pub fn with(mut self, mut other: ReplicaCapabilities) -> ReplicaCapabilities {
        for ((_, own), (_, added)) in self.by_name().into_iter().zip(other.by_name()) {
            *own |= *added;
        }
        self
    }

    fn named(name: &[u8]) -> ReplicaCapabilities {
        let mut named = ReplicaCapabilities::default();
        for (known, is_set) in named.by_name() {
            *is_set = name.eq_ignore_ascii_case(known.as_bytes());
        }
        named
    }

    pub(super) fn names(mut self) -> impl Iterator<Item = &'static str> {
        self.by_name().map(|(name, is_set)| is_set.then_some(name)).into_iter().flatten()
    }

    fn by_name(&mut self) -> [(&'static str, &mut bool); 9] {
        [
            ("eof", &mut self.eof),
            ("psync2", &mut self.psync2),
            ("dual-channel", &mut self.dual_channel),
            ("rdb-channel-repl", &mut self.rdb_channel_repl),
            ("ringfort-interleaved", &mut self.interleaved),
            ("ringfort-rdb-14", &mut self.rdb_14),
            ("ringfort-quorum", &mut self.quorum),
            ("ringfort-redis-dialects", &mut self.redis_dialects),
            ("ringfort-filter-defaults", &mut self.filter_defaults),
        ]
    }
}

/// One option of a REPLCONF command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplconfOption {
    /// The replica's listening port, or 0 if the number is out of range. Like Redis, this accepts
    /// any number.
    ListeningPort(u16),
    /// The address to report for the replica, instead of its connection's source address.
    IpAddress(String),
    /// `REPLCONF capa`: replica capabilities to add to those announced earlier.
    Capabilities(ReplicaCapabilities),
    /// The replica's server version: major, minor, patch.
    Version([u8; 3]),
    /// The replica's cluster node ID.
    ClusterNodeId(Vec<u8>),
    /// The replica has applied `offset` bytes of the stream, and has `fsynced` of them on disk.
    Ack { offset: u64, fsynced: Option<u64> },
    /// Accompanies an ACK: a replica of the sender may lack the commands for field TTLs.
    OlderReplica,
    /// The primary requests an immediate ACK.
    GetAck,
    /// `REPLCONF rdb-only`: whether the client wants only the snapshot, not the replication stream
    /// after it.
    RdbOnly(bool),
    /// The client wants a snapshot without keys. It includes functions only if `functions` is set.
    RdbFilter { functions: bool },
    /// `REPLCONF rdb-channel`: whether this is the replica's second connection, used only for the
    /// snapshot.
    RdbChannel(bool),
    /// Sent on a Valkey replica's main connection: the client ID of its snapshot connection.
    SetRdbClientId(i64),
    /// Sent on a Redis 8 replica's snapshot connection: the client ID of its main connection.
    MainChannelClientId(i64),
    /// The replica has received this many bytes of its interleaved sync.
    Received(u64),
    /// The following PSYNC resumes an interleaved sync.
    Resume(ResumePoint),
    /// The replica gives up its interleaved sync, and will not resume it.
    Cancel,
    /// The following PSYNC comes from a member of a synchronous shard.
    Ticket(Ticket),
}

/// The name of [`ReplconfOption::OlderReplica`]. Other servers ignore what follows an ACK.
pub const OLDER_REPLICA: &str = "ringfort-older-replica";

/// A parsed REPLCONF command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplconfRequest {
    pub options: Vec<ReplconfOption>,
    /// Whether this REPLCONF gets the reply `+OK`. If not, it gets no reply at all.
    pub answered: bool,
}

/// Parses a REPLCONF command. `args` includes the command name. Errors match Redis's replies. ACK
/// and GETACK never get a reply; an invalid ACK is just omitted from `options`.
pub fn parse_replconf(args: &Args<'_>) -> Result<ReplconfRequest, Error> {
    if args.len().is_multiple_of(2) {
        return Err(Error::SYNTAX);
    }
    let mut options = Vec::new();
    for at in (1..args.len()).step_by(2) {
        let value = args.at(at + 1);
        let option = if args.is(at, "listening-port") {
            ReplconfOption::ListeningPort(u16::try_from(number::integer(value)?).unwrap_or(0))
        } else if args.is(at, "ip-address") {
            ReplconfOption::IpAddress(address(value)?)
        } else if args.is(at, "capa") {
            ReplconfOption::Capabilities(ReplicaCapabilities::named(value))
        } else if args.is(at, "version") {
            ReplconfOption::Version(version(value)?)
        } else if args.is(at, "ack") {
            options.extend(ack(args, at));
            if args.is(args.len() - 2, OLDER_REPLICA) {
                options.push(ReplconfOption::OlderReplica);
            }
            return Ok(ReplconfRequest { options, answered: false });
        } else if args.is(at, "getack") {
            options.push(ReplconfOption::GetAck);
            return Ok(ReplconfRequest { options, answered: false });
        } else if args.is(at, "ringfort-received") {
            options.extend(position(value).map(ReplconfOption::Received));
            return Ok(ReplconfRequest { options, answered: false });
        } else if args.is(at, "ringfort-resume") {
            ReplconfOption::Resume(resume_point(value).ok_or(Error::SYNTAX)?)
        } else if args.is(at, "ringfort-cancel") {
            ReplconfOption::Cancel
        } else if args.is(at, "ringfort-ticket") {
            ReplconfOption::Ticket(Ticket::decode(value).ok_or(Error::SYNTAX)?)
        } else if args.is(at, "rdb-only") {
            ReplconfOption::RdbOnly(flag(value)?)
        } else if args.is(at, "rdb-filter-only") {
            ReplconfOption::RdbFilter { functions: filter(value)? }
        } else if args.is(at, "rdb-channel") {
            ReplconfOption::RdbChannel(flag(value)?)
        } else if args.is(at, "set-rdb-client-id") {
            ReplconfOption::SetRdbClientId(number::integer(value)?)
        } else if args.is(at, "main-ch-client-id") {
            ReplconfOption::MainChannelClientId(number::integer(value)?)
        } else if args.is(at, "rdb-no-compress") || args.is(at, "rdb-no-checksum") {
            // A full sync is never compressed, and has a checksum, which a replica may ignore.
            flag(value)?;
            continue;
        } else if args.is(at, "set-cluster-node-id") {
            ReplconfOption::ClusterNodeId(value.to_vec())
        } else {
            let option = shown(args.at(at));
            return Err(Error::text(format!("ERR Unrecognized REPLCONF option: {option}")));
        };
        options.push(option);
    }
    Ok(ReplconfRequest { options, answered: true })
}

fn ack(args: &Args<'_>, at: usize) -> Option<ReplconfOption> {
    let offset = |at: usize| position(args.get(at)?);
    let fsynced = if args.is(at + 2, "fack") { offset(at + 3) } else { None };
    Some(ReplconfOption::Ack { offset: offset(at + 1)?, fsynced })
}

fn position(value: &[u8]) -> Option<u64> {
    u64::try_from(number::parse_integer(value)?).ok()
}

fn resume_point(value: &[u8]) -> Option<ResumePoint> {
    let (token, rest) = value.split_at(value.iter().position(|byte| *byte == b':')?);
    Some(ResumePoint { token: Token(Replid::parse(token)?), position: position(&rest[1..])? })
}

fn address(value: &[u8]) -> Result<String, Error> {
    if value.len() >= ADDRESS_BYTES_LIMIT {
        let bytes = value.len();
        return Err(Error::text(format!(
            "ERR REPLCONF ip-address provided by replica instance is too long: {bytes} bytes"
        )));
    }
    let address = std::str::from_utf8(value).ok().filter(|address| is_plain(address));
    // The address appears in INFO, which sentinels parse. A replica continues its handshake after
    // this error.
    address.map(str::to_owned).ok_or(Error::new(
        "ERR REPLCONF ip-address provided by replica instance contains invalid characters",
    ))
}

fn flag(value: &[u8]) -> Result<bool, Error> {
    match number::integer(value)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Error::new("ERR value is out of range, value must between 0 and 1")),
    }
}

fn version(value: &[u8]) -> Result<[u8; 3], Error> {
    let unrecognized = || Error::text(format!("ERR Unrecognized version format: {}", shown(value)));
    ringfort_resp::text::version::parse(value).ok_or_else(unrecognized)
}

/// Parses the value of `rdb-filter-only`: space-separated words, optionally quoted. Returns whether
/// it includes `functions`, the only valid word.
fn filter(value: &[u8]) -> Result<bool, Error> {
    let mut functions = false;
    for word in value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()) {
        let quoted = |quote: u8| match word {
            [first, inner @ .., last] => (*first == quote && *last == quote).then_some(inner),
            _ => None,
        };
        let word = quoted(b'"').or_else(|| quoted(b'\'')).unwrap_or(word);
        if word.iter().any(|byte| matches!(byte, b'"' | b'\'')) {
            return Err(Error::new("ERR Missing rdb-filter-only values"));
        }
        if !word.eq_ignore_ascii_case(b"functions") {
            let word = shown(word);
            return Err(Error::text(format!("ERR Unsupported rdb-filter-only option: {word}")));
        }
        functions = true;
    }
    Ok(functions)
}

/// Converts bytes to a single line of text, for use in an error reply.
fn shown(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}

#[cfg(test)]
mod tests {
    use ReplconfOption::*;
    use ringfort_resp::args::OwnedArgs;

    use super::*;

    fn check(command: &[&str], expected: Result<&[ReplconfOption], &str>) {
        let args = OwnedArgs::new(command.iter().map(|part| part.as_bytes()));
        let parsed = parse_replconf(&args.args());
        let unanswered = command.iter().any(|word| ["ack", "getack"].contains(word));
        if let Ok(request) = &parsed {
            assert_eq!(request.answered, !unanswered, "{command:?}");
        }
        let parsed = parsed.map(|request| request.options).map_err(|error| error.0.into_owned());
        assert_eq!(parsed, expected.map(<[_]>::to_vec).map_err(String::from), "{command:?}");
    }

    #[test]
    fn replica_options_are_parsed() {
        check(&["replconf"], Ok(&[]));
        check(&["replconf", "LISTENING-port", "6380"], Ok(&[ListeningPort(6380)]));
        check(&["replconf", "listening-port", "70000"], Ok(&[ListeningPort(0)]));
        check(&["replconf", "listening-port", "-1"], Ok(&[ListeningPort(0)]));
        check(&["replconf", "ip-address", "1.2.3.4"], Ok(&[IpAddress("1.2.3.4".into())]));
        check(&["replconf", "version", "9.1.2"], Ok(&[Version([9, 1, 2])]));
        check(&["replconf", "set-cluster-node-id", "abc"], Ok(&[ClusterNodeId(b"abc".to_vec())]));
        check(&["replconf", "rdb-no-compress", "1", "rdb-no-checksum", "1"], Ok(&[]));
        check(&["replconf", "rdb-only", "1"], Ok(&[RdbOnly(true)]));
        check(&["replconf", "rdb-channel", "0"], Ok(&[RdbChannel(false)]));
        check(&["replconf", "set-rdb-client-id", "12"], Ok(&[SetRdbClientId(12)]));
        check(&["replconf", "main-ch-client-id", "12"], Ok(&[MainChannelClientId(12)]));
    }

    #[test]
    fn unknown_capabilities_are_ignored() {
        let none = ReplicaCapabilities::default();
        let eof = ReplicaCapabilities { eof: true, ..none };
        let psync2 = ReplicaCapabilities { psync2: true, ..none };
        check(
            &["replconf", "capa", "eof", "capa", "PSYNC2", "capa", "lz4"],
            Ok(&[Capabilities(eof), Capabilities(psync2), Capabilities(none)]),
        );
        let both = ReplicaCapabilities { eof: true, psync2: true, ..none };
        assert_eq!(eof.with(psync2).with(none), both);
    }

    #[test]
    fn acknowledgements_are_never_answered() {
        check(&["replconf", "ack", "5"], Ok(&[Ack { offset: 5, fsynced: None }]));
        let fsynced = Ack { offset: 5, fsynced: Some(3) };
        check(&["replconf", "ack", "5", "fack", "3"], Ok(&[fsynced]));
        check(&["replconf", "ack", "x"], Ok(&[]));
        check(&["replconf", "ack", "-1"], Ok(&[]));
        check(&["replconf", "getack", "*"], Ok(&[GetAck]));
    }

    #[test]
    fn rdb_filters_are_parsed_as_words() {
        check(&["replconf", "rdb-filter-only", ""], Ok(&[RdbFilter { functions: false }]));
        check(&["replconf", "rdb-filter-only", "functions"], Ok(&[RdbFilter { functions: true }]));
        check(
            &["replconf", "rdb-filter-only", " \"Functions\" "],
            Ok(&[RdbFilter { functions: true }]),
        );
        check(
            &["replconf", "rdb-filter-only", "functions foo"],
            Err("ERR Unsupported rdb-filter-only option: foo"),
        );
        check(
            &["replconf", "rdb-filter-only", "\"functions"],
            Err("ERR Missing rdb-filter-only values"),
        );
    }

    #[test]
    fn errors_match_redis() {
        let integer = Err("ERR value is not an integer or out of range");
        check(&["replconf", "listening-port"], Err("ERR syntax error"));
        check(&["replconf", "listening-port", "abc"], integer);
        check(&["replconf", "rdb-only", "abc"], integer);
        check(
            &["replconf", "rdb-only", "5"],
            Err("ERR value is out of range, value must between 0 and 1"),
        );
        check(&["replconf", "FoO\r\nX", "1"], Err("ERR Unrecognized REPLCONF option: FoO  X"));
        check(&["replconf", "version", "9.1"], Err("ERR Unrecognized version format: 9.1"));
        check(
            &["replconf", "ip-address", &"x".repeat(300)],
            Err("ERR REPLCONF ip-address provided by replica instance is too long: 300 bytes"),
        );
        check(
            &["replconf", "ip-address", "1.2.3.4,port=1\r\nrole:slave"],
            Err("ERR REPLCONF ip-address provided by replica instance contains invalid characters"),
        );
        check(
            &["replconf", "ip-address", &"x".repeat(256)],
            Err("ERR REPLCONF ip-address provided by replica instance is too long: 256 bytes"),
        );
    }
}
