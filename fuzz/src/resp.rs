//! RESP requests and replies. The result must not depend on how the input is split, a request must
//! survive encoding, and the reply framer must agree with the reply parser.

use ringfort_resp::encode::write_command;
use ringfort_resp::{Batch, Limits, Parser, ProtocolError, ReplyFrame, ReplyLimits, ReplyParser};

use crate::{fixtures, split};

type Request = Vec<Vec<u8>>;

pub fn run(input: &[u8]) {
    let chunks = split::chunks(input);
    for authenticated in [true, false] {
        let limits = Limits { authenticated, ..Limits::default() };
        assert_eq!(parse_requests(&[input], &limits), parse_requests(&chunks, &limits));
    }
    for request in parse_requests(&[input], &Limits::default()).0 {
        let mut encoded = Vec::new();
        write_command(&mut encoded, request.iter().map(Vec::as_slice));
        assert_eq!(parse_requests(&[&encoded], &Limits::default()), (vec![request], Ok(())));
    }

    let replies = parse_replies(&[input]);
    assert_eq!(replies, parse_replies(&chunks));
    let framed = frame_replies(&[input]);
    assert_eq!(framed, frame_replies(&chunks));
    // The framer does not validate values, so it may accept more than the parser.
    let ends: Vec<_> = replies.iter().map(|(_, end)| *end).collect();
    assert!(framed.starts_with(&ends), "framed {framed:?}, parsed {ends:?}");
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = vec![
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$0\r\n\r\n*0\r\n*1\r\n$4\r\nPING\r\n".to_vec(),
        b"SET \"a\\x41\\n\" 'b\\''\r\n\r\nPING\n".to_vec(),
        b"+OK\r\n-ERR no\r\n:-1\r\n$-1\r\n*-1\r\n_\r\n#t\r\n,1.5\r\n(12\r\n!1\r\ne\r\n".to_vec(),
        b"|1\r\n+a\r\n:1\r\n%1\r\n=5\r\ntxt:a\r\n~1\r\n,nan\r\n>1\r\n$1\r\na\r\n".to_vec(),
    ];
    seeds.extend(fixtures::read("cluster/src/view/fixtures", "8_slots.resp2"));
    seeds.extend(fixtures::read("cluster/src/view/fixtures", "8_slots.resp3"));
    seeds
}

fn parse_requests(chunks: &[&[u8]], limits: &Limits) -> (Vec<Request>, Result<(), ProtocolError>) {
    let (mut parser, mut batch) = (Parser::default(), Batch::default());
    let (mut buffer, mut requests) = (Vec::new(), Vec::new());
    for chunk in chunks {
        buffer.extend_from_slice(chunk);
        batch.clear();
        let (used, outcome) = parser.parse(&buffer, limits, usize::MAX, &mut batch);
        for index in 0..batch.len() {
            requests.push(batch.args(index, &buffer).iter().map(<[u8]>::to_vec).collect());
        }
        if outcome.is_err() {
            return (requests, outcome);
        }
        buffer.drain(..used);
        assert!(parser.parsed_bytes(&buffer) <= buffer.len());
    }
    (requests, Ok(()))
}

/// Parses the RESP replies in a stream that is given as `chunks`. Returns each reply before the
/// first error, with its end offset in the stream. A reply is returned as debug text, because NaN
/// does not equal itself.
fn parse_replies(chunks: &[&[u8]]) -> Vec<(String, usize)> {
    let mut parser = ReplyParser::new(ReplyLimits::default());
    let (mut replies, mut received) = (Vec::new(), 0);
    for mut rest in chunks.iter().copied() {
        received += rest.len();
        loop {
            match parser.next(&mut rest) {
                Ok(Some(value)) => replies.push((format!("{value:?}"), received - rest.len())),
                Ok(None) => break,
                Err(_) => return replies,
            }
        }
    }
    replies
}

/// Finds the boundaries of the RESP replies in a stream that is given as `chunks`, without parsing
/// their values. Returns the end offset of each reply before the first error.
fn frame_replies(chunks: &[&[u8]]) -> Vec<usize> {
    let (mut frame, mut buffer, mut ends) = (ReplyFrame::default(), Vec::new(), Vec::new());
    for chunk in chunks {
        buffer.extend_from_slice(chunk);
        loop {
            let start = ends.last().copied().unwrap_or(0);
            match frame.length(&buffer[start..]) {
                Ok(Some(length)) => ends.push(start + length),
                Ok(None) => break,
                Err(_) => return ends,
            }
        }
    }
    ends
}
