//! Accepting, receiving, sending, pausing, closing and waiting.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ringfort_net::listen::{listen_tcp, listen_unix};
use ringfort_net::{Backend, DriverOptions, EndReason, Event, Token, Waker};

use crate::SMALL;
use crate::echo::{Echo, pattern};

/// Writes `bytes` bytes to `stream` from a new thread and checks the echo. Returns a function that
/// joins the thread. The caller must run the server in the meantime.
fn echo_through(mut stream: impl Read + Write + Send + 'static, bytes: usize) -> impl FnOnce() {
    let thread = std::thread::spawn(move || {
        let sent = pattern(bytes);
        for piece in sent.chunks(10_000) {
            stream.write_all(piece).unwrap();
            let mut echoed = vec![0; piece.len()];
            stream.read_exact(&mut echoed).unwrap();
            assert!(echoed == piece);
        }
    });
    move || thread.join().unwrap()
}

fn echoes_frames_larger_than_its_buffers_over_tcp(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let address = server.listen();
    let join = echo_through(TcpStream::connect(address).unwrap(), 300_000);
    while server.ended.is_empty() {
        server.iterate();
    }
    join();
    assert_eq!(server.received_bytes, 300_000);
    assert_eq!(server.ended, [(Token(0), EndReason::Eof)]);
}

fn echoes_over_a_unix_socket(backend: Backend) {
    let path = std::env::temp_dir().join(format!("ringfort-{backend:?}-{}", std::process::id()));
    let mut server = Echo::new(backend, SMALL);
    server.sockets.listen(7, listen_unix(&path, 0, 16).unwrap());
    let join = echo_through(UnixStream::connect(&path).unwrap(), 100_000);
    while server.ended.is_empty() {
        server.iterate();
    }
    join();
    std::fs::remove_file(&path).unwrap();
}

/// 1,000 echo connections are served, which is more than the io_uring has buffers, submission
/// entries or completions per batch.
fn serves_a_thousand_connections(backend: Backend) {
    const CONNECTIONS: usize = 1000;
    let mut server = Echo::new(backend, SMALL);
    let address = server.listen();
    let clients = std::thread::spawn(move || {
        let mut streams: Vec<_> =
            (0..CONNECTIONS).map(|_| TcpStream::connect(&address).unwrap()).collect();
        for _ in 0..3 {
            for (number, stream) in streams.iter_mut().enumerate() {
                write!(stream, "hello from {number:05}").unwrap();
            }
            for (number, stream) in streams.iter_mut().enumerate() {
                let mut echoed = [0; 16];
                stream.read_exact(&mut echoed).unwrap();
                assert_eq!(echoed, format!("hello from {number:05}").as_bytes());
            }
        }
    });
    while server.ended.len() < CONNECTIONS {
        server.iterate();
    }
    clients.join().unwrap();
    assert_eq!(server.received_bytes, CONNECTIONS * 3 * 16);
}

fn reset_connection_ends_once_with_its_errno(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let address = server.listen();
    let stream = TcpStream::connect(address).unwrap();
    while server.connections.is_empty() {
        server.iterate();
    }
    socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
    drop(stream);
    while server.ended.is_empty() {
        server.iterate();
    }
    assert_eq!(server.ended, [(Token(0), EndReason::Errno(libc::ECONNRESET))]);
}

/// Regression: the end was missed, so a replica's promotion waited forever for its link to close.
fn reset_or_hang_up_after_many_buffers_ends_the_connection(backend: Backend) {
    for bytes in [1, 20_000, 49_000, 60_000] {
        for is_reset in [false, true] {
            let mut server = Echo::new(backend, DriverOptions { buffers: 256, ..SMALL });
            server.echo = false;
            let mut stream = TcpStream::connect(server.listen()).unwrap();
            while server.connections.is_empty() {
                server.iterate();
            }
            stream.write_all(&pattern(bytes)).unwrap();
            if is_reset {
                socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
                drop(stream);
            } else {
                server.sockets.hang_up(server.slot(Token(0)));
            }
            while server.ended.is_empty() {
                server.iterate();
            }
        }
    }
}

fn paused_connection_receives_nothing_until_resumed(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (token, mut peer) = server.pair();
    let (other, mut other_peer) = server.pair();
    peer.write_all(b"one").unwrap();
    while server.received_bytes < 3 {
        server.iterate();
    }
    server.sockets.pause(server.slot(token));
    // Resume before the cancellation has completed, and pause again.
    server.sockets.resume(server.slot(token));
    server.sockets.pause(server.slot(token));
    server.sockets.iterate().unwrap();
    while server.sockets.next_event().is_some() {}
    peer.write_all(b"two").unwrap();
    // A round trip on another connection shows that the driver runs on without the paused one.
    other_peer.write_all(b"other").unwrap();
    while server.received_bytes < 8 {
        server.iterate();
    }
    assert_eq!(server.received_bytes, 8);
    server.sockets.resume(server.slot(token));
    while server.received_bytes < 11 {
        server.iterate();
    }
    server.close(other);
    // A pause and resume within one event loop iteration have no effect.
    server.sockets.pause(server.slot(token));
    server.sockets.resume(server.slot(token));
    peer.write_all(b"three").unwrap();
    while server.received_bytes < 16 {
        server.iterate();
    }
}

fn stalled_reader_blocks_no_other_connection_and_can_be_closed(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (stuck, stuck_peer) = server.pair();
    server.sockets.send(server.slot(stuck), pattern(64 << 20));
    let (_, mut peer) = server.pair();
    peer.write_all(b"ping").unwrap();
    while server.received_bytes < 4 {
        server.iterate();
    }
    let mut echoed = [0; 4];
    server.sockets.iterate().unwrap();
    peer.read_exact(&mut echoed).unwrap();
    let slot = server.slot(stuck);
    assert!(server.sockets.is_sending(slot));
    server.close(stuck);
    assert_eq!(server.sockets.fd_of(slot), None);
    while server.sockets.attached() > 1 {
        server.iterate();
    }
    // Using the stale slot must not affect the new connection with the same index.
    let (token, mut heir) = server.pair();
    server.sockets.send(slot, b"stale".to_vec());
    server.sockets.pause(slot);
    server.sockets.close(slot);
    heir.write_all(b"heir").unwrap();
    while server.received_bytes < 8 {
        server.iterate();
    }
    heir.shutdown(Shutdown::Write).unwrap();
    while server.connections.contains_key(&token) || server.sockets.attached() > 1 {
        server.iterate();
    }
    let mut all = Vec::new();
    heir.read_to_end(&mut all).unwrap();
    assert_eq!(all, b"heir");
    drop(stuck_peer);
}

fn closed_connection_gives_no_more_events_even_with_completions_waiting(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (token, mut peer) = server.pair();
    peer.write_all(&pattern(2000)).unwrap();
    // Several completions of the connection are already reaped. Close it on the first.
    let mut events = 0;
    while events == 0 {
        server.sockets.iterate_waiting().unwrap();
        while let Some(event) = server.sockets.next_event() {
            events += 1;
            assert!(matches!(event, Event::Received { .. }));
            drop(event);
            let slot = server.slot(token);
            server.sockets.close(slot);
        }
    }
    assert_eq!(events, 1);
    while server.sockets.attached() > 0 {
        server.sockets.iterate_waiting().unwrap();
        assert!(server.sockets.next_event().is_none());
    }
    let mut rest = Vec::new();
    let _ = peer.read_to_end(&mut rest);
    assert!(rest.is_empty());
}

fn large_send_arrives_whole_while_the_peer_reads_slowly(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (token, mut peer) = server.pair();
    let bytes = 8 << 20;
    server.sockets.send(server.slot(token), pattern(bytes));
    let reader = std::thread::spawn(move || {
        let mut all = vec![0; bytes];
        for piece in all.chunks_mut(1009) {
            peer.read_exact(piece).unwrap();
        }
        all
    });
    while server.sockets.is_sending(server.slot(token)) {
        server.sockets.iterate_waiting().unwrap();
        while let Some(event) = server.sockets.next_event() {
            match event {
                Event::Sent { buffer, result, .. } => {
                    result.unwrap();
                    assert_eq!(buffer.len(), bytes);
                }
                Event::Ended { .. } => {}
                event => panic!("{event:?}"),
            }
        }
    }
    assert!(reader.join().unwrap() == pattern(bytes));
}

fn send_to_a_closed_peer_fails_and_returns_the_buffer(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (token, peer) = server.pair();
    drop(peer);
    server.sockets.send(server.slot(token), b"anyone?".to_vec());
    let mut failed = false;
    while !failed {
        server.sockets.iterate_waiting().unwrap();
        while let Some(event) = server.sockets.next_event() {
            if let Event::Sent { buffer, result, .. } = event {
                assert_eq!(result.unwrap_err().raw_os_error(), Some(libc::EPIPE));
                assert_eq!(buffer, b"anyone?");
                failed = true;
            }
        }
    }
}

fn non_blocking_sockets_can_be_attached(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (ours, mut peer) = UnixStream::pair().unwrap();
    ours.set_nonblocking(true).unwrap();
    server.attach(ours.into());
    server.sockets.iterate().unwrap();
    peer.write_all(b"hello").unwrap();
    while server.received_bytes < 5 {
        server.iterate();
    }
    assert!(server.ended.is_empty());
}

fn unlistened_port_refuses_connections(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let address = server.listen();
    let _kept = TcpStream::connect(&address).unwrap();
    while server.connections.is_empty() {
        server.iterate();
    }
    server.sockets.unlisten_all();
    while TcpStream::connect(&address).is_ok() {
        server.sockets.iterate().unwrap();
        while server.sockets.next_event().is_some() {}
    }
    assert_eq!(server.sockets.attached(), 1);
}

fn dropped_sockets_close_their_connections_at_once(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (token, mut peer) = server.pair();
    server.sockets.send(server.slot(token), pattern(16 << 20));
    server.sockets.iterate().unwrap();
    drop(server);
    // The peer reads the bytes that the kernel had accepted, then EOF.
    let mut rest = Vec::new();
    peer.read_to_end(&mut rest).unwrap();
    assert!(rest.len() < 16 << 20 && rest == pattern(16 << 20)[..rest.len()]);
}

fn wait_ends_on_timeout_data_and_wake(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let waker = Waker::new().unwrap();
    server.sockets.set_waker(&waker).unwrap();
    let (_, mut peer) = server.pair();
    let now_us = ringfort_net::clock::monotonic_us();
    // The armed timer may be later or earlier than the next deadline.
    for until_us in [now_us + 2000, now_us + 1000, 0, now_us + 3000] {
        while ringfort_net::clock::monotonic_us() < until_us {
            server.sockets.wait(until_us, || false).unwrap();
            assert!(server.sockets.next_event().is_none(), "no event is expected");
        }
    }
    server.sockets.wait(u64::MAX, || true).unwrap();
    peer.write_all(b"hello").unwrap();
    while server.received_bytes == 0 {
        server.sockets.wait(u64::MAX, || false).unwrap();
        while let Some(event) = server.sockets.next_event() {
            server.handle(event);
        }
    }
    assert_eq!(server.received_bytes, 5);
    while server.connections.values().any(|c| c.sending) {
        server.iterate();
    }
    // Another thread sends each wake-up after the previous one was seen.
    const WAKES: u32 = 1000;
    let asked = Arc::new(AtomicU32::new(0));
    let seen = Arc::new(AtomicU32::new(0));
    let their_asked = asked.clone();
    let their_seen = seen.clone();
    let thread = std::thread::spawn(move || {
        for wake in 1..=WAKES {
            their_asked.store(wake, Ordering::Release);
            waker.wake();
            while their_seen.load(Ordering::Acquire) < wake {
                std::thread::yield_now();
            }
        }
    });
    let mut last = 0;
    while last < WAKES {
        server.sockets.wait(u64::MAX, || asked.load(Ordering::Acquire) > last).unwrap();
        assert!(server.sockets.next_event().is_none());
        last = asked.load(Ordering::Acquire);
        seen.store(last, Ordering::Release);
    }
    thread.join().unwrap();
}

/// A worker that sleeps whenever it can is woken alternately by a client and by another thread.
fn sleeping_worker_wakes_for_data_and_for_wakers(backend: Backend) {
    const ROUND_TRIPS: u32 = 500;
    let (ours, mut peer) = UnixStream::pair().unwrap();
    let waker = Waker::new().unwrap();
    let asked = Arc::new(AtomicU32::new(0));
    let seen = Arc::new(AtomicU32::new(0));
    let their_waker = waker.clone();
    let their_asked = asked.clone();
    let their_seen = seen.clone();
    let worker = std::thread::spawn(move || {
        let mut server = Echo::new(backend, SMALL);
        server.sockets.set_waker(&their_waker).unwrap();
        server.attach(ours.into());
        while server.ended.is_empty() {
            server.sockets.iterate().unwrap();
            while let Some(event) = server.sockets.next_event() {
                server.handle(event);
            }
            let last = their_asked.load(Ordering::Acquire);
            their_seen.store(last, Ordering::Release);
            if server.ended.is_empty() {
                let has_work = || their_asked.load(Ordering::Acquire) > last;
                server.sockets.wait(u64::MAX, has_work).unwrap();
            }
        }
    });
    for trip in 1..=ROUND_TRIPS {
        peer.write_all(b"ping").unwrap();
        let mut echoed = [0; 4];
        peer.read_exact(&mut echoed).unwrap();
        asked.store(trip, Ordering::Release);
        waker.wake();
        while seen.load(Ordering::Acquire) < trip {
            std::thread::yield_now();
        }
    }
    drop(peer);
    worker.join().unwrap();
}

fn queued_operations_and_arrived_data_count_as_work(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (token, mut peer) = server.pair();
    server.sockets.send(server.slot(token), b"hello".to_vec());
    assert!(server.sockets.has_work(), "a send is waiting to be started");
    server.iterate();
    assert!(!server.sockets.has_work() && !server.sockets.find_work());
    peer.write_all(b"hello").unwrap();
    assert!(server.sockets.find_work(), "bytes arrived");
    server.iterate();
    assert_eq!(server.received_bytes, 5);
}

/// A worker that always has output to send, and so never waits, still receives.
fn constant_output_does_not_starve_input(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (busy, _reader) = server.pair();
    let (_, mut peer) = server.pair();
    for iteration in 0..6 {
        if iteration == 4 {
            peer.write_all(b"hello").unwrap();
        }
        server.sockets.send(server.slot(busy), b"x".to_vec());
        server.sockets.iterate().unwrap();
        while let Some(event) = server.sockets.next_event() {
            server.handle(event);
        }
    }
    assert_eq!(server.received_bytes, 5);
}

/// A hang-up on a paused or ended connection must not keep the worker awake.
fn paused_and_ended_connections_cause_no_work(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (paused, peer) = server.pair();
    server.sockets.pause(server.slot(paused));
    server.sockets.iterate().unwrap();
    drop(peer);
    drop(server.pair().1);
    // The event is not passed to the echo server, so the connection stays attached.
    while !matches!(server.sockets.next_event(), Some(Event::Ended { .. })) {
        server.sockets.iterate_waiting().unwrap();
    }
    for _ in 0..3 {
        server.sockets.iterate().unwrap();
        assert!(server.sockets.next_event().is_none());
    }
    assert!(!server.sockets.find_work());
    server.sockets.resume(server.slot(paused));
    while server.ended.is_empty() {
        server.iterate();
    }
    assert_eq!(server.ended, [(paused, EndReason::Eof)]);
}

/// A failed accept is retried after a pause, not in a busy loop.
fn failing_listener_backs_off(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let listener = listen_tcp("127.0.0.1", 0, 16).unwrap();
    // From now on the socket is always ready, and each accept fails.
    socket2::SockRef::from(&listener).shutdown(Shutdown::Both).unwrap();
    server.sockets.listen(7, listener);
    let started_us = ringfort_net::clock::monotonic_us();
    let mut failures = 0;
    while failures < 3 {
        server.sockets.iterate_waiting().unwrap();
        while let Some(event) = server.sockets.next_event() {
            assert!(matches!(event, Event::AcceptFailed { listener: 7, errno: libc::EINVAL }));
            failures += 1;
        }
    }
    assert!(ringfort_net::clock::monotonic_us() - started_us >= 200_000);
}

/// After a slow command, its reply leaves and the input that arrived meanwhile is returned in the
/// same iteration. Otherwise the caller would time out peers that have answered.
fn input_that_arrives_during_a_stall_is_returned_at_once(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (_, mut slow) = server.pair();
    let (_, mut peer) = server.pair();
    slow.write_all(b"slow").unwrap();
    server.sockets.iterate().unwrap();
    while let Some(event) = server.sockets.next_event() {
        server.handle(event);
    }
    let stalled_us = ringfort_net::clock::monotonic_us();
    peer.write_all(b"ping").unwrap();
    while ringfort_net::clock::monotonic_us() < stalled_us + 2000 {}
    server.sockets.iterate().unwrap();
    while let Some(event) = server.sockets.next_event() {
        server.handle(event);
    }
    assert_eq!(server.received_bytes, 8);
}

fn closing_after_a_reply_does_not_reset_a_peer_that_sent_more(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (token, mut peer) = server.pair();
    peer.write_all(b"quit").unwrap();
    server.iterate();
    peer.write_all(b"more").unwrap();
    server.sockets.iterate().unwrap();
    server.close(token);
    while server.sockets.attached() > 0 {
        server.iterate();
    }
    let mut replies = Vec::new();
    peer.read_to_end(&mut replies).unwrap();
    assert_eq!(replies, b"quit");
}

on_both_drivers! {
    input_that_arrives_during_a_stall_is_returned_at_once,
    closing_after_a_reply_does_not_reset_a_peer_that_sent_more,
    echoes_frames_larger_than_its_buffers_over_tcp,
    echoes_over_a_unix_socket,
    serves_a_thousand_connections,
    reset_connection_ends_once_with_its_errno,
    reset_or_hang_up_after_many_buffers_ends_the_connection,
    paused_connection_receives_nothing_until_resumed,
    stalled_reader_blocks_no_other_connection_and_can_be_closed,
    closed_connection_gives_no_more_events_even_with_completions_waiting,
    large_send_arrives_whole_while_the_peer_reads_slowly,
    send_to_a_closed_peer_fails_and_returns_the_buffer,
    non_blocking_sockets_can_be_attached,
    unlistened_port_refuses_connections,
    dropped_sockets_close_their_connections_at_once,
    wait_ends_on_timeout_data_and_wake,
    sleeping_worker_wakes_for_data_and_for_wakers,
    queued_operations_and_arrived_data_count_as_work,
    constant_output_does_not_starve_input,
    paused_and_ended_connections_cause_no_work,
    failing_listener_backs_off,
}
