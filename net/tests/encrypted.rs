//! Tests that TLS connections in a ring produce the same events as plaintext ones.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use bytes::Bytes;
use ringfort_net::{ConnectionSlot, EndReason, Event, Ring, RingOptions, Stream, Token, connect};
use ringfort_tls::testing::{CertificateDirectory, perform_handshake};
use ringfort_tls::{Established, PeerKind, TlsError};

const SENDER: Token = Token(1);
const RECEIVER: Token = Token(2);

fn established() -> [Established; 2] {
    let context = CertificateDirectory::create().context("node");
    perform_handshake(&context, &context, PeerKind::Clients).unwrap()
}

fn next(ring: &mut Ring) -> Event {
    loop {
        if let Some(event) = ring.next_event() {
            return event;
        }
        ring.iterate_waiting().unwrap();
    }
}

/// With both ends attached to the ring, waits until the receiver has `bytes` bytes and the send has
/// completed. Returns the bytes and the send's event.
fn transfer(ring: &mut Ring, bytes: usize) -> (Vec<u8>, Event) {
    let (mut received, mut sent) = (Vec::new(), None);
    while received.len() < bytes || sent.is_none() {
        match next(ring) {
            Event::Received { token: RECEIVER, buffer } => received.extend_from_slice(&buffer),
            event => assert!(sent.replace(event).is_none()),
        }
    }
    (received, sent.unwrap())
}

#[test]
fn buffers_and_pieces_of_any_length_arrive_through_buffers_of_any_size() {
    let lists: [&[usize]; 7] =
        [&[], &[0, 0], &[1], &[16_384], &[16_384, 0, 1], &[3; 2000], &[1 << 20, 70_000]];
    for buffer_bytes in [61, 8192, 100_000] {
        let mut ring =
            Ring::new(RingOptions { buffers: 4, buffer_bytes, ..RingOptions::default() }).unwrap();
        let ([client, server], (near, far)) = (established(), UnixStream::pair().unwrap());
        let slot = ring.attach(SENDER, Stream::with_tls(near, server));
        ring.attach(RECEIVER, Stream::with_tls(far, client));
        for lengths in lists {
            let mut bytes = (0..=250).cycle();
            let pieces: Vec<Bytes> =
                lengths.iter().map(|it| bytes.by_ref().take(*it).collect()).collect();
            let whole = pieces.concat();
            ring.send_pieces(slot, pieces);
            let (received, sent) = transfer(&mut ring, whole.len());
            assert!(
                received == whole
                    && matches!(sent, Event::PiecesSent { token: SENDER, result: Ok(()) })
            );
            ring.send(slot, whole.clone());
            let (received, sent) = transfer(&mut ring, whole.len());
            assert!(
                received == whole
                    && matches!(sent, Event::Sent { buffer, result: Ok(()), .. } if buffer == whole)
            );
        }
        ring.close(slot);
        assert!(matches!(
            next(&mut ring),
            Event::Ended { token: RECEIVER, reason: EndReason::Eof }
        ));
    }
}

/// Attaches a TLS connection whose handshake arrived together with `PING` and a `close_notify`.
/// Returns its handle and the peer's socket.
fn attach_with_unread(ring: &mut Ring) -> (ConnectionSlot, UnixStream) {
    let ([mut client, mut server], (near, far)) = (established(), UnixStream::pair().unwrap());
    server.unread =
        [client.cipher.seal(&[b"PING"]).unwrap(), client.cipher.close().unwrap()].concat();
    (ring.attach(RECEIVER, Stream::with_tls(near, server)), far)
}

#[test]
fn data_read_with_the_handshake_is_delivered_until_close() {
    let mut ring = Ring::new(RingOptions::default()).unwrap();
    let (slot, _peer) = attach_with_unread(&mut ring);
    assert_eq!(ring.iterate_waiting().unwrap(), 2);
    assert!(
        ring.has_work()
            && matches!(next(&mut ring), Event::Received { buffer, .. } if *buffer == *b"PING")
    );
    ring.close(slot);
    assert!(ring.next_event().is_none());
}

#[test]
fn long_send_fails_when_the_peer_closes_and_returns_its_buffer() {
    let mut ring = Ring::new(RingOptions::default()).unwrap();
    let (slot, mut peer) = attach_with_unread(&mut ring);
    while ring.next_event().is_some() {}
    ring.send(slot, vec![7; 5 << 20]);
    ring.iterate().unwrap();
    peer.read_exact(&mut [0; 100]).unwrap();
    drop(peer);
    assert!(
        matches!(next(&mut ring), Event::Sent { buffer, result: Err(_), .. } if buffer.len() == 5 << 20)
    );
}

#[test]
fn outgoing_handshake_fails_on_timeout_and_on_plaintext() {
    let context = CertificateDirectory::create().context("node");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let fault_at = |answer: &[u8], timeout| {
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut peer, _) = listener.accept().unwrap();
        peer.write_all(answer).unwrap();
        connect::perform_handshake(socket.into(), context.connect("localhost").unwrap(), timeout)
            .err()
    };
    assert!(matches!(fault_at(b"", Duration::from_millis(20)), Some(TlsError::TimedOut)));
    assert!(matches!(fault_at(b"-ERR\r\n", Duration::from_secs(60)), Some(TlsError::PlainText)));
}
