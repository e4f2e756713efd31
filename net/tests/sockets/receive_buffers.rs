//! Receive buffers: their growth, limit and fair use. Only io_uring has a pool that can run out.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use ringfort_net::{Backend, DriverOptions, Event, ReceiveBuffer, Token, Trim};

use crate::SMALL;
use crate::echo::{Echo, pattern};

#[test]
fn exhausted_buffers_delay_but_lose_nothing() {
    let backend = Backend::IoUring;
    let mut server = Echo::new(
        backend,
        DriverOptions { entries: 64, buffers: 2, buffer_bytes: 64, zero_copy_bytes_min: 0 },
    );
    let (_, mut one) = server.pair();
    let (_, mut two) = server.pair();
    one.write_all(&pattern(5000)).unwrap();
    two.write_all(&pattern(3000)).unwrap();
    // Hold every buffer while more data arrives. Receiving must stop, and resume afterwards.
    let mut held = Vec::new();
    while held.len() < 2 {
        server.sockets.iterate_waiting().unwrap();
        while let Some(event) = server.sockets.next_event() {
            if let Event::Received { token, buffer } = event {
                held.push((token, buffer));
            }
        }
    }
    for _ in 0..3 {
        server.sockets.iterate().unwrap();
        assert!(server.sockets.next_event().is_none(), "no buffer is free");
    }
    for (token, buffer) in held {
        server.handle(Event::Received { token, buffer });
    }
    while server.received_bytes < 8000 {
        server.iterate();
    }
    while server.connections.values().any(|c| c.sending || !c.output.is_empty()) {
        server.iterate();
    }
    for (stream, bytes) in [(&mut one, 5000), (&mut two, 3000)] {
        let mut echoed = vec![0; bytes];
        stream.read_exact(&mut echoed).unwrap();
        assert!(echoed == pattern(bytes));
    }
}

/// Writes `bytes` bytes from each peer, then runs the test server until it has received them all.
fn receive_burst(server: &mut Echo, peers: &mut [UnixStream], bytes: usize) {
    let expected = server.received_bytes + peers.len() * bytes;
    for peer in peers {
        peer.write_all(&pattern(bytes)).unwrap();
    }
    while server.received_bytes < expected {
        server.iterate();
    }
}

/// Frees the server's unneeded receive buffers and returns how many remain.
fn trim(server: &mut Echo) -> usize {
    server.sockets.trim_receive_buffers(Trim::ToRecentDemand);
    server.sockets.iterate().unwrap();
    while let Some(event) = server.sockets.next_event() {
        server.handle(event);
    }
    buffers(server)
}

fn buffers(server: &Echo) -> usize {
    server.sockets.receive_buffer_bytes() / SMALL.buffer_bytes as usize
}

#[test]
fn receive_buffers_grow_with_the_load_and_shrink_without_it() {
    let backend = Backend::IoUring;
    let mut server = Echo::new(backend, DriverOptions { buffers: 64, ..SMALL });
    server.echo = false;
    let mut peers: Vec<_> = (0..20).map(|_| server.pair().1).collect();
    receive_burst(&mut server, &mut peers[..2], 100);
    assert_eq!(buffers(&server), 4);
    // Repeated, so that buffer IDs are reused.
    for _ in 0..3 {
        receive_burst(&mut server, &mut peers, 10_000);
        assert_eq!(trim(&mut server), 64, "all were needed");
        receive_burst(&mut server, &mut peers[..12], 100);
        assert_eq!(trim(&mut server), 16);
        assert_eq!(trim(&mut server), 4, "an idle ring shrinks too");
    }
}

#[test]
fn receive_buffers_stay_within_their_limit() {
    let backend = Backend::IoUring;
    let mut server = Echo::new(backend, DriverOptions { buffers: 64, ..SMALL });
    server.echo = false;
    let mut peers: Vec<_> = (0..100).map(|_| server.pair().1).collect();
    for limit in [10, 40, 6] {
        server.sockets.limit_receive_buffers(limit * SMALL.buffer_bytes as usize);
        assert!(trim(&mut server) <= limit);
        receive_burst(&mut server, &mut peers, 5000);
        assert_eq!(buffers(&server), limit);
    }
}

fn trimming_under_load_loses_nothing(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (_, mut peer) = server.pair();
    for bytes in [20_000, 10, 3000, 1, 20_000, 600] {
        let expected = server.received_bytes + bytes;
        peer.write_all(&pattern(bytes)).unwrap();
        while server.received_bytes < expected
            || server.connections.values().any(|c| c.sending || !c.output.is_empty())
        {
            // The second call finds every buffer unneeded.
            server.sockets.trim_receive_buffers(Trim::ToRecentDemand);
            server.sockets.trim_receive_buffers(Trim::ToRecentDemand);
            server.iterate();
        }
        let mut echoed = vec![0; bytes];
        peer.read_exact(&mut echoed).unwrap();
        assert!(echoed == pattern(bytes));
    }
}

fn a_streaming_connection_does_not_starve_others_of_buffers(backend: Backend) {
    let mut server = Echo::new(backend, DriverOptions { buffers: 4, ..SMALL });
    let mut peers: Vec<_> = (0..10).map(|_| server.pair().1).collect();
    for peer in &mut peers {
        peer.write_all(&pattern(50_000)).unwrap();
    }
    let mut received: HashMap<Token, usize> = HashMap::new();
    while received.len() < peers.len() {
        server.sockets.iterate_waiting().unwrap();
        while let Some(event) = server.sockets.next_event() {
            let Event::Received { token, buffer } = event else { panic!("{event:?}") };
            *received.entry(token).or_default() += buffer.len();
        }
    }
    // io_uring fills its four buffers twice at most. epoll reads eight times into its buffer.
    let share = if backend == Backend::IoUring { 2 * 4 * 512 } else { 8 * 4 * 512 };
    assert!(received.values().all(|bytes| *bytes <= share), "{received:?}");
}

/// After more paused connections are resumed than there are receive buffers, the last one still
/// receives its data. Only as many receives as there are buffers are armed at once, so the io_uring
/// must not sleep before it has armed the rest.
fn resuming_more_connections_than_buffers_reaches_the_last(backend: Backend) {
    let mut server = Echo::new(backend, DriverOptions { buffers: 2, ..SMALL });
    server.echo = false;
    let mut pairs: Vec<_> = (0..20).map(|_| server.pair()).collect();
    let slots: Vec<_> = pairs.iter().map(|(token, _)| server.slot(*token)).collect();
    slots.iter().for_each(|slot| server.sockets.pause(*slot));
    while server.sockets.has_work() {
        server.sockets.iterate().unwrap();
        assert!(server.sockets.next_event().is_none());
    }
    slots.iter().for_each(|slot| server.sockets.resume(*slot));
    pairs[19].1.write_all(b"last").unwrap();
    while server.received_bytes < 4 {
        server.sockets.wait(u64::MAX, || false).unwrap();
        while let Some(event) = server.sockets.next_event() {
            server.handle(event);
        }
    }
}

/// Regression: all waiting input is returned in one iteration. Since Linux 6.13, one
/// `io_uring_enter` runs only about 20 deferred completions.
fn one_iteration_returns_the_input_of_all_waiting_connections(backend: Backend) {
    const CONNECTIONS: usize = 300;
    let mut server = Echo::new(backend, DriverOptions::default());
    server.echo = false;
    let mut peers: Vec<_> = (0..CONNECTIONS).map(|_| server.pair().1).collect();
    // The first burst makes the receive buffers grow.
    receive_burst(&mut server, &mut peers, 1);
    while server.sockets.has_work() {
        server.sockets.iterate().unwrap();
        assert!(server.sockets.next_event().is_none());
    }
    peers.iter_mut().for_each(|peer| peer.write_all(b"x").unwrap());
    server.iterate();
    assert_eq!(server.received_bytes, 2 * CONNECTIONS);
}

fn held_buffers_keep_their_bytes(backend: Backend) {
    let mut server = Echo::new(backend, SMALL);
    let (_, mut peer) = server.pair();
    peer.write_all(&pattern(5000)).unwrap();
    let mut held: Vec<ReceiveBuffer> = Vec::new();
    while held.iter().map(|buffer| buffer.len()).sum::<usize>() < 5000 {
        server.sockets.iterate_waiting().unwrap();
        while let Some(Event::Received { buffer, .. }) = server.sockets.next_event() {
            held.push(buffer);
        }
    }
    assert!(held.iter().flat_map(|buffer| buffer.iter().copied()).eq(pattern(5000)));
}

on_both_drivers! {
    trimming_under_load_loses_nothing,
    a_streaming_connection_does_not_starve_others_of_buffers,
    resuming_more_connections_than_buffers_reaches_the_last,
    one_iteration_returns_the_input_of_all_waiting_connections,
    held_buffers_keep_their_bytes,
}
