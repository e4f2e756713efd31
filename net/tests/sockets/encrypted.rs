//! TLS connections produce the same events as plaintext ones.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use bytes::Bytes;
use ringfort_net::{
    Backend, ConnectionSlot, DriverOptions, EndReason, Event, Sockets, Stream, Token, connect,
};
use ringfort_tls::testing::{CertificateDirectory, perform_handshake};
use ringfort_tls::{Established, PeerKind, TlsError};

const SENDER: Token = Token(1);
const RECEIVER: Token = Token(2);

fn established() -> [Established; 2] {
    let context = CertificateDirectory::create().context("node");
    perform_handshake(&context, &context, PeerKind::Clients).unwrap()
}

fn next(sockets: &mut Sockets) -> Event {
    loop {
        if let Some(event) = sockets.next_event() {
            return event;
        }
        sockets.iterate_waiting().unwrap();
    }
}

/// With both ends attached, waits until the receiver has `bytes` bytes and the send has
/// completed. Returns the bytes and the send's event.
fn transfer(sockets: &mut Sockets, bytes: usize) -> (Vec<u8>, Event) {
    let mut received = Vec::new();
    let mut sent = None;
    while received.len() < bytes || sent.is_none() {
        match next(sockets) {
            Event::Received { token: RECEIVER, buffer } => received.extend_from_slice(&buffer),
            event => assert!(sent.replace(event).is_none()),
        }
    }
    (received, sent.unwrap())
}

fn buffers_and_pieces_of_any_length_arrive_through_buffers_of_any_size(backend: Backend) {
    let lists: [&[usize]; 7] =
        [&[], &[0, 0], &[1], &[16_384], &[16_384, 0, 1], &[3; 2000], &[1 << 20, 70_000]];
    for buffer_bytes in [61, 8192, 100_000] {
        let mut sockets = crate::open(
            backend,
            DriverOptions { buffers: 4, buffer_bytes, ..DriverOptions::default() },
        );
        let [client, server] = established();
        let (near, far) = UnixStream::pair().unwrap();
        let slot = sockets.attach(SENDER, Stream::with_tls(near, server));
        sockets.attach(RECEIVER, Stream::with_tls(far, client));
        for lengths in lists {
            let mut bytes = (0..=250).cycle();
            let pieces: Vec<Bytes> =
                lengths.iter().map(|length| bytes.by_ref().take(*length).collect()).collect();
            let whole = pieces.concat();
            sockets.send_pieces(slot, pieces);
            let (received, sent) = transfer(&mut sockets, whole.len());
            assert!(
                received == whole
                    && matches!(sent, Event::PiecesSent { token: SENDER, result: Ok(()) })
            );
            sockets.send(slot, whole.clone());
            let (received, sent) = transfer(&mut sockets, whole.len());
            assert!(
                received == whole
                    && matches!(sent, Event::Sent { buffer, result: Ok(()), .. } if buffer == whole)
            );
        }
        sockets.close(slot);
        assert!(matches!(
            next(&mut sockets),
            Event::Ended { token: RECEIVER, reason: EndReason::Eof }
        ));
    }
}

/// Attaches a TLS connection whose handshake arrived together with `PING` and a `close_notify`.
/// Returns its handle and the peer's socket.
fn attach_with_unread(sockets: &mut Sockets) -> (ConnectionSlot, UnixStream) {
    let [mut client, mut server] = established();
    let (near, far) = UnixStream::pair().unwrap();
    server.unread =
        [client.cipher.seal(&[b"PING"]).unwrap(), client.cipher.close().unwrap()].concat();
    (sockets.attach(RECEIVER, Stream::with_tls(near, server)), far)
}

fn data_read_with_the_handshake_is_delivered_until_close(backend: Backend) {
    let mut sockets = crate::open(backend, DriverOptions::default());
    let (slot, _peer) = attach_with_unread(&mut sockets);
    sockets.iterate_waiting().unwrap();
    assert!(
        sockets.has_work()
            && matches!(next(&mut sockets), Event::Received { buffer, .. } if *buffer == *b"PING")
    );
    sockets.close(slot);
    assert!(sockets.next_event().is_none());
}

fn long_send_fails_when_the_peer_closes_and_returns_its_buffer(backend: Backend) {
    let mut sockets = crate::open(backend, DriverOptions::default());
    let (slot, mut peer) = attach_with_unread(&mut sockets);
    while sockets.next_event().is_some() {}
    sockets.send(slot, vec![7; 5 << 20]);
    sockets.iterate().unwrap();
    peer.read_exact(&mut [0; 100]).unwrap();
    drop(peer);
    assert!(
        matches!(next(&mut sockets), Event::Sent { buffer, result: Err(_), .. } if buffer.len() == 5 << 20)
    );
}

/// The connection changes drivers after every few bytes, so also in the middle of records.
fn a_connection_continues_on_another_driver(backend: Backend) {
    let [mut client, server] = established();
    let (near, mut far) = UnixStream::pair().unwrap();
    let mut drivers = [(); 2].map(|()| crate::open(backend, DriverOptions::default()));
    let sent: Vec<u8> = (0..=250).cycle().take(5000).collect();
    let records: Vec<u8> =
        sent.chunks(300).flat_map(|chunk| client.cipher.seal(&[chunk]).unwrap()).collect();
    let mut stream = Stream::with_tls(near, server);
    let mut received = Vec::new();
    for (turn, part) in records.chunks(97).enumerate() {
        let sockets = &mut drivers[turn % 2];
        let slot = sockets.attach(RECEIVER, stream);
        assert!(sockets.detach(slot).is_none(), "it is not paused");
        far.write_all(part).unwrap();
        sockets.iterate().unwrap();
        let mut receive = |sockets: &mut Sockets| {
            while let Some(event) = sockets.next_event() {
                let Event::Received { token: RECEIVER, buffer } = event else {
                    panic!("{event:?}")
                };
                received.extend_from_slice(&buffer);
            }
        };
        // Otherwise the input is either still in the socket, or delivered after the pause.
        if turn % 3 == 0 {
            receive(sockets);
        }
        sockets.pause(slot);
        stream = loop {
            receive(sockets);
            match sockets.detach(slot) {
                Some(stream) => break stream,
                None => sockets.iterate_waiting().unwrap(),
            }
        };
        receive(sockets);
        assert_eq!((sockets.fd_of(slot), sockets.attached()), (None, 0));
    }
    drivers[0].attach(RECEIVER, stream);
    while received.len() < sent.len() {
        let Event::Received { buffer, .. } = next(&mut drivers[0]) else { panic!("it has ended") };
        received.extend_from_slice(&buffer);
    }
    assert!(received == sent);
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

on_both_drivers! {
    a_connection_continues_on_another_driver,
    buffers_and_pieces_of_any_length_arrive_through_buffers_of_any_size,
    data_read_with_the_handshake_is_delivered_until_close,
    long_send_fails_when_the_peer_closes_and_returns_its_buffer,
}
