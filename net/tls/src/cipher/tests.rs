//! Tests this record layer against rustls's own connection, with every cipher of TLS 1.2 and 1.3.

use std::io::{ErrorKind, Read, Write};
use std::sync::LazyLock;

use proptest::prelude::*;

use super::*;
use crate::testing::{self, CertificateDirectory, ClientStream, Wire, perform_handshake};
use crate::{HandshakeProgress, PeerKind, TlsContext, TlsOptions};

/// One context per cipher: three for TLS 1.3, then three for TLS 1.2.
static CONTEXTS: LazyLock<Vec<TlsContext>> = LazyLock::new(|| {
    let directory = CertificateDirectory::create();
    let suites = [
        ("TLS_AES_128_GCM_SHA256", "AES128"),
        ("TLS_AES_256_GCM_SHA384", "AES256"),
        ("TLS_CHACHA20_POLY1305_SHA256", "CHACHA20"),
    ];
    let of_version = |version| {
        suites.map(|(new, old)| {
            let [protocols, ciphersuites, ciphers] = [version, new, old].map(str::to_owned);
            TlsContext::load(TlsOptions {
                protocols,
                ciphersuites,
                ciphers,
                ..directory.options("node")
            })
            .unwrap()
        })
    };
    ["TLSv1.3", "TLSv1.2"].into_iter().flat_map(of_version).collect()
});
const TLS_13: usize = 0;
const TLS_12: usize = 3;

/// Connects a rustls client to this crate's server, which receives the handshake byte by byte.
/// `context` is an index into `CONTEXTS`, and selects the TLS version and cipher. Returns the
/// server and the client.
fn beside_rustls(context: usize) -> (Cipher, ClientStream<Wire>) {
    let mut theirs = testing::client(&CONTEXTS[context], Wire::default());
    theirs.conn.set_buffer_limit(None);
    let mut ours = CONTEXTS[context].accept(PeerKind::Clients).unwrap();
    let mut wire = Wire::default();
    while theirs.conn.is_handshaking() {
        let _ = theirs.conn.complete_io(&mut theirs.sock);
        for byte in sent_by(&mut theirs) {
            wire.input.push_back(byte);
            ours.advance(&mut wire).unwrap();
        }
        wire.exchange(&mut theirs.sock);
    }
    (ours.finish().unwrap().cipher, theirs)
}

fn sent_by(theirs: &mut ClientStream<Wire>) -> Vec<u8> {
    while theirs.conn.write_tls(&mut theirs.sock).unwrap() > 0 {}
    std::mem::take(&mut theirs.sock.output)
}

/// Returns a connected client and server that both use this crate. `context` is an index into
/// `CONTEXTS`, and selects the TLS version and cipher.
fn pair(context: usize) -> (Cipher, Cipher) {
    let context = &CONTEXTS[context];
    let [mut client, server] = perform_handshake(context, context, PeerKind::Clients).unwrap();
    assert!(client.cipher.open(&mut client.unread).end.is_none());
    (client.cipher, server.cipher)
}

/// Decrypts `bytes` in chunks of `cut` bytes. Returns the plaintext, and the end of the input if it
/// was reached.
fn open(cipher: &mut Cipher, mut bytes: Vec<u8>, cut: usize) -> (Vec<u8>, Option<InputEnd>) {
    let mut plain = Vec::new();
    let mut end = None;
    for received in bytes.chunks_mut(cut) {
        let opened = cipher.open(received);
        plain.extend(opened.joined.iter().flat_map(|(record, range)| &record[range.clone()]));
        plain.extend(&received[opened.in_place]);
        end = end.or(opened.end);
    }
    (plain, end)
}

fn text(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at * 7 + length) as u8).collect()
}

fn lengths() -> impl Strategy<Value = usize> {
    prop_oneof![4 => 1..40usize, 1 => 1..PLAIN_BYTES_MAX, 1 => Just(PLAIN_BYTES_MAX)]
}

proptest! {
    #[test]
    fn data_round_trips_with_any_fragmentation_and_key_updates(
        context in 0..6usize,
        turns in prop::collection::vec((prop::collection::vec(lengths(), 1..5), 0..4u8, lengths()), 1..5),
    ) {
        let (mut ours, mut theirs) = beside_rustls(context);
        for (lengths, changes_keys, cut) in turns {
            match changes_keys {
                0 if context < TLS_12 => theirs.conn.refresh_traffic_keys().unwrap(),
                1 if context < TLS_12 => ours.sealing.number_max = 2,
                _ => {}
            }
            let texts: Vec<_> = lengths.into_iter().map(text).collect();
            texts.iter().for_each(|text| theirs.write_all(text).unwrap());
            let (plain, end) = open(&mut ours, sent_by(&mut theirs), cut);
            prop_assert!(plain == texts.concat() && end.is_none());
            prop_assert_eq!(ours.partial_record.capacity(), 0);
            prop_assert!(changes_keys != 0 || ours.sealing.is_used_up() == (context < TLS_12));
            for text in texts {
                let (front, back) = text.split_at(text.len() / 3);
                theirs.sock.input.extend(ours.seal(&[front, back]).unwrap());
                let mut read = vec![0; text.len()];
                theirs.read_exact(&mut read).unwrap();
                prop_assert!(read == text);
            }
        }
        theirs.conn.send_close_notify();
        prop_assert!(matches!(open(&mut ours, sent_by(&mut theirs), 3).1, Some(InputEnd::Closed)));
        theirs.sock.input.extend(ours.close().unwrap());
        prop_assert_eq!(theirs.read(&mut [0]).unwrap(), 0);
    }

    #[test]
    fn modified_record_ends_the_input(
        context in 0..6usize,
        at in any::<prop::sample::Index>(),
        change in 1..=255u8,
        cut in lengths(),
    ) {
        let (mut client, mut server) = pair(context);
        let texts = [10, 10, PLAIN_BYTES_MAX, PLAIN_BYTES_MAX].map(text);
        let mut records = texts.each_ref().map(|text| client.seal(&[text]).unwrap());
        *at.get_mut(&mut records[1]) ^= change;
        let (plain, end) = open(&mut server, records.concat(), cut);
        prop_assert!(plain == texts[0] && matches!(end, Some(InputEnd::Failed(_))));
    }

    /// Decryption returns only application data, even if a peer with valid keys sends TLS records
    /// of arbitrary types.
    #[test]
    fn only_application_data_is_returned(
        context in 0..6usize,
        to_client: bool,
        records in prop::collection::vec((19..26u8, prop::collection::vec(prop::sample::select(&[0, 0, 0, 1, 4, 24, 90][..]), 0..8)), 1..6),
    ) {
        let (client, server) = pair(context);
        let (mut from, mut to) = if to_client { (server, client) } else { (client, server) };
        let sealed = records.iter().flat_map(|(typ, bytes)| from.sealing.seal((*typ).into(), bytes[..].into()).unwrap());
        let (plain, end) = open(&mut to, sealed.collect(), 100);
        let data: Vec<u8> = records.into_iter().filter(|record| record.0 == 23).flat_map(|record| record.1).collect();
        prop_assert!(data.starts_with(&plain) && (end.is_some() || plain == data));
    }

    #[test]
    fn a_damaged_handshake_never_succeeds(context in 0..6usize, at in 5..900usize, change in 1..=255u8, to_client: bool) {
        let mut sides = [CONTEXTS[context].accept(PeerKind::Nodes).unwrap(), CONTEXTS[context].connect("a").unwrap()];
        sides.rotate_left(usize::from(to_client));
        let mut near = Wire::default(); let mut far = Wire::default();
        let mut passed = 0;
        let mut is_damaged = false;
        for _ in 0..8 {
            let Ok(progress) = sides[0].advance(&mut near) else { break };
            prop_assert!(progress != HandshakeProgress::Done || !is_damaged);
            let Ok(_) = sides[1].advance(&mut far) else { break };
            // The version in a record header, whose bytes are 3, is not authenticated.
            if let Some(byte) = at.checked_sub(passed).and_then(|at| far.output.get_mut(at)) {
                is_damaged = *byte != 3;
                *byte ^= change;
            }
            passed += far.output.len();
            near.exchange(&mut far);
        }
    }
}

#[test]
fn replayed_dropped_and_reflected_records_are_rejected() {
    for context in 0..6 {
        for order in [[0, 0], [0, 2], [0, 3]] {
            let (mut client, mut server) = pair(context);
            let mut records =
                [b"a", b"b", b"c"].map(|plain| client.seal(&[plain]).unwrap()).to_vec();
            records.push(server.seal(&[b"d"]).unwrap());
            let (plain, end) = open(&mut server, order.map(|at| &records[at][..]).concat(), 100);
            assert!(plain == b"a" && matches!(end, Some(InputEnd::Failed(_))), "{order:?}");
        }
    }
}

#[test]
fn bad_record_is_answered_only_with_an_alert() {
    let (mut ours, mut theirs) = beside_rustls(TLS_13);
    open(&mut ours, [&[23, 3, 3, 0, 20][..], &[0; 20]].concat(), 100);
    assert!(ours.seal(&[b"reply"]).is_err());
    theirs.sock.input.extend(ours.close().unwrap());
    let error = theirs.read(&mut [0]).unwrap_err();
    assert!(error.kind() == ErrorKind::InvalidData && error.to_string().contains("BadRecordMac"));
    assert!(ours.close().is_none());
}

#[test]
fn tickets_and_key_updates_may_span_records() {
    let (mut client, mut server) = pair(TLS_13);
    let messages = [NEW_SESSION_TICKET, 0, 0, 2, 7, 7, KEY_UPDATE, 0, 0, 1, 0];
    for cut in 1..=messages.len() {
        let seal = |part: &[u8]| server.sealing.seal(ContentType::Handshake, part.into()).unwrap();
        let mut bytes: Vec<u8> = messages.chunks(cut).flat_map(seal).collect();
        server.sealing = server.schedule.next_sealing_key().unwrap();
        bytes.extend(server.seal(&[b"text"]).unwrap());
        assert_eq!(open(&mut client, bytes, 1000).0, b"text");
    }
}

#[test]
fn records_without_data_are_bounded() {
    let (mut client, mut server) = pair(TLS_13);
    let bytes = (0..IDLE_RECORDS_MAX).flat_map(|_| client.seal(&[]).unwrap()).collect();
    assert!(open(&mut server, bytes, 1000).1.is_none());
    assert!(open(&mut server, client.seal(&[]).unwrap(), 1000).1.is_some());
}

#[test]
fn tls_12_key_is_not_used_beyond_its_limit() {
    let (mut client, _) = pair(TLS_12);
    client.sealing.number_max = 2;
    assert!(client.seal(&[b"last"]).is_ok() && client.seal(&[b"more"]).is_err());
}
