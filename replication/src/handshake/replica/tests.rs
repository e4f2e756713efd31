use proptest::prelude::*;
use ringfort_core::propagation::doubts::Doubts;

use super::*;

const ID: &str = "0123456789abcdef0123456789abcdef01234567";

fn config() -> ReplicaHandshakeConfig {
    ReplicaHandshakeConfig {
        user: None,
        password: None,
        listening_port: 6380,
        announce_ip: None,
        version: "9.1.2",
        cluster_node_id: None,
        offers: ReplicaCapabilities::default(),
        ask: SyncRequest::Fresh,
        failover: false,
        ticket: None,
    }
}

fn replid() -> Replid {
    Replid::parse(ID.as_bytes()).unwrap()
}

/// Returns the commands that the handshake has queued, one per line.
fn sent(handshake: &mut Handshake) -> String {
    let bytes = handshake.poll_send().unwrap_or_default();
    let mut text = String::new();
    for line in String::from_utf8(bytes).unwrap().split_terminator("\r\n") {
        match line.as_bytes()[0] {
            b'*' if text.is_empty() => {}
            b'*' => text.push('\n'),
            b'$' if text.is_empty() || text.ends_with('\n') => {}
            b'$' => text.push(' '),
            _ => text.push_str(line),
        }
    }
    text
}

/// Starts a replica's handshake, and replies to its PING with PONG and to its REPLCONFs with
/// the raw RESP `answers`. Returns the handshake and the PSYNC that it sent.
fn introduced(config: ReplicaHandshakeConfig, answers: &str) -> (Handshake, String) {
    let mut handshake = Handshake::new(config);
    assert_eq!(sent(&mut handshake), "PING");
    assert_eq!(handshake.receive(b"+PONG\r\n"), Ok(7));
    sent(&mut handshake);
    assert_eq!(handshake.receive(answers.as_bytes()), Ok(answers.len()));
    let psync = sent(&mut handshake);
    (handshake, psync)
}

/// Replies with `answer` to a PSYNC that asks for a partial resync. Asserts that the outcome
/// and the unconsumed bytes, or the error, are `expected`.
fn check(answer: &str, expected: Result<(HandshakeOutcome, &str), HandshakeError>) {
    let ask = SyncRequest::Continue { replid: replid(), offset: 1 };
    let (mut handshake, _) =
        introduced(ReplicaHandshakeConfig { ask, ..config() }, "+OK\r\n+OK\r\n+OK\r\n");
    let result = handshake.receive(answer.as_bytes());
    let result =
        result.map(|taken| (handshake.poll_outcome().expect("an outcome"), &answer[taken..]));
    assert_eq!(result, expected);
    assert_eq!(handshake.poll_outcome(), None);
}

#[test]
fn a_member_never_falls_back_to_asynchronous_replication() {
    let member = ReplicaHandshakeConfig { ticket: Ticket::decode(b"1 7-0 false"), ..config() };
    let (mut handshake, _) = introduced(member.clone(), &"+OK\r\n".repeat(4));
    assert!(matches!(handshake.receive(b"-ERR no\r\n"), Err(HandshakeError::Refused(_))));

    let (mut handshake, psync) = introduced(member, &"+OK\r\n".repeat(3));
    assert_eq!(psync, "");
    assert!(handshake.receive(b"-ERR Unrecognized REPLCONF option\r\n").is_err());
}

#[test]
fn the_reply_to_the_version_tells_the_dialect() {
    for (answer, dialect) in [
        ("+OK", Dialect::Valkey),
        ("+valkey", Dialect::Valkey),
        ("+redis", Dialect::Redis),
        ("+redis-stack", Dialect::RedisStack),
    ] {
        let (handshake, _) = introduced(config(), &format!("+OK\r\n+OK\r\n{answer}\r\n"));
        assert_eq!(handshake.primary().dialect, Some(dialect), "{answer}");
    }
}

/// Regression: a dialect of a later release is not taken for Valkey's.
#[test]
fn an_unknown_dialect_ends_the_handshake() {
    let (mut handshake, _) = introduced(config(), "+OK\r\n+OK\r\n");
    let unknown = HandshakeError::UnknownDialect("+new".into());
    assert_eq!(handshake.receive(b"+new\r\n"), Err(unknown));
}

#[test]
fn redis_is_asked_for_its_release() {
    let hello = "*4\r\n$7\r\nmodules\r\n*1\r\n*0\r\n$7\r\nversion\r\n$5\r\n7.4.1\r\n";
    for (reply, dialect) in [(hello, Some(Dialect::RedisStack)), ("-ERR unknown\r\n", None)] {
        let (mut handshake, request) = introduced(config(), "+OK\r\n+OK\r\n-ERR no\r\n");
        assert_eq!(request, "HELLO 2");
        handshake.skip_settings();
        for byte in reply.bytes() {
            assert_eq!(handshake.receive(&[byte]), Ok(1));
        }
        assert_eq!(sent(&mut handshake), "PSYNC ? -1");
        assert_eq!(handshake.primary().dialect, dialect);
    }
}

#[test]
fn a_later_redis_is_asked_for_its_settings() {
    let (mut handshake, _) = introduced(config(), "+OK\r\n+OK\r\n-ERR no\r\n");
    handshake.receive(b"*2\r\n+version\r\n+8.12.0\r\n").unwrap();
    assert!(sent(&mut handshake).starts_with("CONFIG GET json-auto-create-deep-paths"));
    handshake.receive(b"*2\r\n+json-auto-create-deep-paths\r\n+no\r\n").unwrap();
    assert_eq!(sent(&mut handshake), "PSYNC ? -1");
    assert_eq!(handshake.primary().doubts, Doubts::LATER_SERVER | Doubts::LATER_JSON);
}

#[test]
fn an_invitation_ends_the_handshake() {
    check("-JOINQUORUM This primary replicates synchronously\r\n", Err(HandshakeError::Invited));
}

#[test]
fn handshake_order_matches_redis() {
    let mut handshake = Handshake::new(ReplicaHandshakeConfig {
        user: Some("u".into()),
        password: Some("p".into()),
        announce_ip: Some("1.2.3.4".into()),
        cluster_node_id: Some("abc".into()),
        ask: SyncRequest::Continue { replid: replid(), offset: 0 },
        ..config()
    });
    assert_eq!(sent(&mut handshake), "PING");
    assert_eq!(sent(&mut handshake), "");
    assert_eq!(handshake.receive(b"-NOAUTH Authentication required.\r\n"), Ok(34));
    assert_eq!(
        sent(&mut handshake),
        "AUTH u p\nREPLCONF listening-port 6380\nREPLCONF ip-address 1.2.3.4\n\
         REPLCONF capa eof capa psync2\nREPLCONF version 9.1.2\n\
         REPLCONF set-cluster-node-id abc"
    );
    assert_eq!(handshake.awaits(), Some("AUTH"));
    assert_eq!(handshake.receive(b"+OK\r\n+OK\r\n+OK\r\n+OK\r\n"), Ok(20));
    assert_eq!(sent(&mut handshake), "");
    assert_eq!(handshake.receive(b"-ERR Unrecognized REPLCONF option: version\r\n"), Ok(44));
    assert_eq!(sent(&mut handshake), "HELLO 2");
    assert_eq!(handshake.receive(b"+OK\r\n*0\r\n"), Ok(9));
    assert!(sent(&mut handshake).starts_with("CONFIG GET"));
    assert_eq!(handshake.receive(b"*0\r\n"), Ok(4));
    assert_eq!(sent(&mut handshake), format!("PSYNC {ID} 1"));
    assert_eq!(handshake.receive(b"\n\n+CONT"), Ok(2));
    assert_eq!(handshake.receive(b"+CONTINUE\r\n*1\r\n"), Ok(11));
    assert_eq!(handshake.poll_outcome(), Some(HandshakeOutcome::Continue { replid: None }));
    assert_eq!(handshake.receive(b"*1\r\n"), Ok(0));
}

/// Returns the request that follows `count` accepted REPLCONFs, and the outcome of `answer`.
fn outcome_of(
    config: ReplicaHandshakeConfig,
    count: usize,
    answer: &str,
) -> (String, Option<HandshakeOutcome>) {
    let (mut handshake, request) = introduced(config, &"+OK\r\n".repeat(count));
    let result = handshake.receive(format!("{answer}\r\n").as_bytes());
    (request, result.ok().and_then(|_| handshake.poll_outcome()))
}

#[test]
fn a_primary_may_choose_only_what_the_replica_has_offered() {
    let none = ReplicaCapabilities::default();
    for (offers, answer) in [
        (ReplicaCapabilities { interleaved: true, ..none }, &*format!("+INTERLEAVED {ID} 5 {ID}")),
        (ReplicaCapabilities { rdb_channel_repl: true, ..none }, "+RDBCHANNELSYNC 7"),
        (ReplicaCapabilities { dual_channel: true, ..none }, "+DUALCHANNELSYNC"),
    ] {
        assert!(outcome_of(ReplicaHandshakeConfig { offers, ..config() }, 3, answer).1.is_some());
        assert_eq!(outcome_of(config(), 3, answer).1, None, "{answer}");
    }
}

#[test]
fn a_resumed_sync_must_continue_at_the_requested_point() {
    let point = ResumePoint { token: Token(replid()), position: 9 };
    let config = || ReplicaHandshakeConfig { ask: SyncRequest::Resume(point), ..config() };
    let outcome = |answer: &str| outcome_of(config(), 4, answer).1;
    assert_eq!(outcome(&format!("+RESUME {ID} 9")), Some(HandshakeOutcome::Resumed(point)));
    assert_eq!(outcome(&format!("+RESUME {ID} 8")), None);
    assert_eq!(outcome(&format!("+FULLRESYNC {ID} 9")), None);
    assert_eq!(outcome("-ERR too late"), Some(HandshakeOutcome::ResumeRefused));
    let (mut handshake, request) = introduced(config(), "+OK\r\n+OK\r\n+OK\r\n-ERR no\r\n");
    assert_eq!(request, "", "a PSYNC would start another snapshot");
    assert_eq!(handshake.poll_outcome(), Some(HandshakeOutcome::ResumeRefused));
}

#[test]
fn the_main_connection_joins_the_snapshot_of_a_dual_channel() {
    let channel = ReplicaHandshakeConfig { ask: SyncRequest::DualChannel, ..config() };
    let snapshot =
        HandshakeOutcome::DualChannelSnapshot { replid: replid(), offset: 5, client_id: 7 };
    let answer = format!("\n$ENDOFF:5 {ID} 0 7");
    assert_eq!(outcome_of(channel, 4, &answer), ("SYNC".to_owned(), Some(snapshot)));

    let offers = ReplicaCapabilities { dual_channel: true, ..Default::default() };
    let main = ReplicaHandshakeConfig { offers, ..config() };
    let (mut main, _) = introduced(main, "+OK\r\n+OK\r\n+OK\r\n");
    main.receive(b"+DUALCHANNELSYNC\r\n").unwrap();
    main.join(replid(), 5, 7);
    assert_eq!(sent(&mut main), "REPLCONF set-rdb-client-id 7");
    main.receive(b"+OK\r\n").unwrap();
    assert_eq!(sent(&mut main), format!("PSYNC {ID} 6"));
}

#[test]
fn psync_requests_the_byte_after_the_offset() {
    let answers = "+OK\r\n-ERR no\r\n+redis\r\n";
    let ask = SyncRequest::Continue { replid: replid(), offset: 41 };
    let failover = ReplicaHandshakeConfig { ask, failover: true, ..config() };
    assert_eq!(introduced(failover, answers).1, format!("PSYNC {ID} 42 FAILOVER"));
    assert_eq!(
        introduced(ReplicaHandshakeConfig { ask, ..config() }, answers).1,
        format!("PSYNC {ID} 42")
    );
    assert_eq!(introduced(config(), answers).1, "PSYNC ? -1");
}

#[test]
fn handshake_consumes_nothing_after_the_psync_reply() {
    let full = HandshakeOutcome::FullResync { replid: replid(), offset: 12 };
    check(&format!("+FULLRESYNC {ID} 12\r\n$5\r\n"), Ok((full, "$5\r\n")));
    check(&format!("\n\r\n+FULLRESYNC {ID} 12\n\n"), Ok((full, "\n")));
    let named = HandshakeOutcome::Continue { replid: Some(replid()) };
    check(&format!("+CONTINUE {ID}\r\n*1\r\n"), Ok((named, "*1\r\n")));
    check("+CONTINUE\r\n", Ok((HandshakeOutcome::Continue { replid: None }, "")));
    check("+CONTINUE \r\n", Ok((HandshakeOutcome::Continue { replid: None }, "")));
}

#[test]
fn primary_without_psync_is_sent_sync() {
    let (mut handshake, _) = introduced(config(), "+OK\r\n+OK\r\n+OK\r\n");
    assert_eq!(handshake.receive(b"-ERR unknown command 'PSYNC'\r\n$5"), Ok(30));
    assert_eq!(handshake.poll_send().as_deref(), Some(&b"SYNC\r\n"[..]));
    assert_eq!(handshake.poll_outcome(), Some(HandshakeOutcome::Sync));
}

#[test]
fn temporary_psync_errors_mean_retry_later() {
    for answer in [
        "-NOMASTERLINK Can't SYNC while not connected with my master",
        "-LOADING Redis is loading the dataset in memory",
        "-MASTERDOWN Link with MASTER is down",
    ] {
        let error = HandshakeError::TryLater(answer.escape_debug().to_string());
        check(&format!("{answer}\r\n"), Err(error));
    }
}

#[test]
fn invalid_psync_replies_are_errors() {
    let unexpected = |answer: &str| HandshakeError::Unexpected {
        to: "PSYNC",
        answer: answer.escape_debug().to_string(),
    };
    for answer in [
        "garbage".to_string(),
        "+OK".into(),
        "+DUALCHANNELSYNC".into(),
        "+FULLRESYNC".into(),
        "+FULLRESYNC abc 1".into(),
        format!("+FULLRESYNC {ID}"),
        format!("+FULLRESYNC {ID} -1"),
        format!("+FULLRESYNC {ID} x"),
        format!("+FULLRESYNC {ID} 1 2"),
        "+CONTINUE abc".into(),
    ] {
        check(&format!("{answer}\r\n"), Err(unexpected(&answer)));
    }
    let long = "+".repeat(LINE_BYTES_MAX);
    check(&long, Err(HandshakeError::LineTooLong { to: "PSYNC" }));
    check(&format!("{long}\n"), Err(HandshakeError::LineTooLong { to: "PSYNC" }));
    check("-NOAUTH no\r\n", Err(HandshakeError::Refused("-NOAUTH no".into())));
}

#[test]
fn fresh_replica_rejects_continue() {
    let (mut handshake, _) = introduced(config(), "+OK\r\n+OK\r\n+OK\r\n");
    let unexpected = HandshakeError::Unexpected { to: "PSYNC", answer: "+CONTINUE".into() };
    assert_eq!(handshake.receive(b"+CONTINUE\r\n"), Err(unexpected));
}

#[test]
fn errors_to_ping_and_auth_end_the_attempt() {
    let mut handshake = Handshake::new(config());
    let answer = handshake.receive(b"-ERR max number of clients reached\r\n");
    let text = "-ERR max number of clients reached";
    assert_eq!(answer, Err(HandshakeError::Ping(text.into())));
    let mut handshake =
        Handshake::new(ReplicaHandshakeConfig { password: Some("p".into()), ..config() });
    handshake.receive(b"+PONG\r\n").unwrap();
    handshake.poll_send();
    let answer = handshake.receive(b"-WRONGPASS no\r\n");
    assert_eq!(answer, Err(HandshakeError::Auth("-WRONGPASS no".into())));
    let answer = Handshake::new(config()).receive(b"\r\n");
    let empty = HandshakeError::Unexpected { to: "PING", answer: String::new() };
    assert_eq!(answer, Err(empty));
}

#[test]
fn psync_failover_error_is_reported_as_refusal() {
    let (mut handshake, _) = introduced(
        ReplicaHandshakeConfig { failover: true, ..config() },
        "+OK\r\n+OK\r\n+redis\r\n",
    );
    let answer = "-ERR PSYNC FAILOVER replid must match my replid.";
    let result = handshake.receive(format!("{answer}\r\n").as_bytes());
    assert_eq!(result, Err(HandshakeError::FailoverRefused(answer.into())));
    assert_eq!((handshake.poll_send(), handshake.poll_outcome()), (None, None));
}

#[test]
fn another_product_is_asked_to_take_over_unless_it_reports_discarded_commands() {
    let statistics = |count| format!("$37\r\n# Stats\r\nunexpected_error_replies:{count}\r\n\r\n");
    for (answer, expected) in [
        (statistics(0), Ok("PSYNC ? -1 FAILOVER")),
        ("-NOPERM\r\n".to_owned(), Ok("PSYNC ? -1 FAILOVER")),
        ("-BUSY script\r\n".to_owned(), Err(HandshakeError::FailoverRefused("BUSY script".into()))),
        (statistics(2), Err(HandshakeError::TargetLacksWrites(2))),
    ] {
        let config = ReplicaHandshakeConfig { failover: true, ..config() };
        let (mut handshake, request) = introduced(config, "+OK\r\n+OK\r\n+OK\r\n");
        assert_eq!(request, "INFO stats");
        let result = handshake.receive(answer.as_bytes()).map(|_| sent(&mut handshake));
        assert_eq!(result, expected.map(str::to_owned));
        assert_eq!(handshake.poll_send(), None);
        assert_eq!(handshake.primary().hides_discarded_writes, answer.starts_with("-NOPERM"));
    }
}

/// Feeds the primary's replies `wire` to a new handshake in chunks split at `cuts`, as a socket
/// would. Returns the number of bytes consumed or the error, the outcome, and the bytes that
/// the replica sent.
fn drive(
    wire: &[u8],
    cuts: &[usize],
) -> (Result<usize, HandshakeError>, Option<HandshakeOutcome>, Vec<u8>) {
    let mut cuts: Vec<_> = cuts.iter().map(|cut| cut % (wire.len() + 1)).collect();
    cuts.push(wire.len());
    cuts.sort_unstable();
    let mut handshake = Handshake::new(config());
    let mut taken = 0;
    let mut sent = Vec::new();
    for cut in cuts {
        match handshake.receive(&wire[taken..cut]) {
            Ok(more) => taken += more,
            Err(error) => return (Err(error), None, sent),
        }
        sent.extend(handshake.poll_send().unwrap_or_default());
    }
    (Ok(taken), handshake.poll_outcome(), sent)
}

fn lines() -> impl Strategy<Value = Vec<u8>> {
    let line = prop_oneof![
        6 => Just("+OK\r\n".as_bytes().to_vec()),
        2 => Just("-ERR no\r\n".as_bytes().to_vec()),
        1 => Just("\n".as_bytes().to_vec()),
        1 => Just(format!("+FULLRESYNC {ID} 7\r\n").into_bytes()),
        1 => Just(format!("+CONTINUE {ID}\r\n").into_bytes()),
        1 => prop::collection::vec(any::<u8>(), 0..2000),
    ];
    prop::collection::vec(line, 0..9).prop_map(|lines| lines.concat())
}

proptest! {
    #[test]
    fn outcome_is_independent_of_chunk_boundaries(
        wire in lines(),
        cuts in prop::collection::vec(any::<usize>(), 0..12),
    ) {
        let mut whole = drive(&wire, &[]);
        let mut cut = drive(&wire, &cuts);
        if whole.0.is_err() {
            // The output before an error depends on the split points.
            whole.2.clear();
            cut.2.clear();
        }
        prop_assert_eq!(whole, cut);
    }
}
