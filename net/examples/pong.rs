//! A baseline for a node's cost: replies `+PONG` to every request without parsing it, on one
//! thread.
//!
//! Its cost per request is that of the sockets and the event loop; a node's commands add to it. Run
//! it pinned, load it with `redis-benchmark -t ping_mbulk`, and divide the process's CPU time by
//! the number of requests:
//!
//! ```text
//! taskset -c 0 target/release/examples/pong 7000 50 &
//! taskset -c 1 redis-benchmark -p 7000 -t ping_mbulk -c 50 -P 16 -n 10000000
//! ```
//!
//! Arguments: the port, microseconds to spin (0 for none), the number of receive buffers, and their
//! size in bytes.

use std::collections::HashSet;

use ringfort_net::cpu::spawn_workers;
use ringfort_net::listen::{configure_connection, listen_tcp};
use ringfort_net::{Backend, ConnectionSlot, DriverOptions, Drivers, Event, Sockets, Spin, Token};
use std::os::fd::AsRawFd;

const REPLY: &[u8] = b"+PONG\r\n";

struct Connection {
    slot: ConnectionSlot,
    output: Vec<u8>,
    spare: Vec<u8>,
    sending: bool,
    queued: bool,
}

fn main() {
    let mut arguments = std::env::args().skip(1).map(|a| a.parse().expect("numbers"));
    let port: u32 = arguments.next().expect("a port");
    let spin_us = arguments.next().unwrap_or(50);
    let defaults = DriverOptions::default();
    let options = DriverOptions {
        buffers: arguments.next().unwrap_or(u32::from(defaults.buffers)) as u16,
        buffer_bytes: arguments.next().unwrap_or(defaults.buffer_bytes),
        ..defaults
    };
    let start = move || serve(port as u16, u64::from(spin_us), options);
    spawn_workers("pong", &[], vec![start]).unwrap_or_else(|error| fail(&error)).join();
}

fn fail(error: &dyn std::error::Error) -> ! {
    eprintln!("{error}");
    std::process::exit(1)
}

fn serve(port: u16, spin_us: u64, options: DriverOptions) {
    let drivers = Drivers::select(Backend::Auto, 1).unwrap_or_else(|error| fail(&error));
    let mut sockets = Sockets::open(&drivers, options).unwrap_or_else(|error| fail(&error));
    let mut spin = Spin::new(spin_us);
    sockets.listen(0, listen_tcp("127.0.0.1", port, 511).unwrap_or_else(|error| fail(&error)));
    let mut connections: Vec<Option<Connection>> = Vec::new();
    let mut closed = HashSet::new();
    // Connections with pending output.
    let mut speaking: Vec<usize> = Vec::new();
    loop {
        sockets.iterate().expect("a working driver");
        while let Some(event) = sockets.next_event() {
            match event {
                Event::Accepted { socket, .. } => {
                    let _ = configure_connection(socket.as_raw_fd(), 300);
                    let at = match closed.iter().next().copied() {
                        Some(at) => closed.take(&at).expect("just seen"),
                        None => {
                            connections.push(None);
                            connections.len() - 1
                        }
                    };
                    connections[at] = Some(Connection {
                        slot: sockets.attach(Token(at as u64), socket.into()),
                        output: Vec::new(),
                        spare: Vec::new(),
                        sending: false,
                        queued: false,
                    });
                }
                Event::Received { token, buffer } => {
                    let at = token.0 as usize;
                    let connection = connections[at].as_mut().expect("open");
                    for _ in buffer.iter().filter(|byte| **byte == b'*') {
                        connection.output.extend_from_slice(REPLY);
                    }
                    if !connection.sending && !connection.queued {
                        connection.queued = true;
                        speaking.push(at);
                    }
                }
                Event::Sent { token, mut buffer, result } => {
                    let at = token.0 as usize;
                    let connection = connections[at].as_mut().expect("open");
                    connection.sending = false;
                    buffer.clear();
                    connection.spare = buffer;
                    if result.is_ok() && !connection.output.is_empty() && !connection.queued {
                        connection.queued = true;
                        speaking.push(at);
                    }
                }
                Event::Ended { token, .. } => {
                    let at = token.0 as usize;
                    let connection = connections[at].take().expect("open");
                    sockets.close(connection.slot);
                    closed.insert(at);
                }
                Event::PiecesSent { .. } => unreachable!("only buffers are sent here"),
                Event::AcceptFailed { errno, .. } => eprintln!("accept: errno {errno}"),
            }
        }
        for at in speaking.drain(..) {
            let Some(connection) = &mut connections[at] else {
                continue;
            };
            // A new connection may have reused this index in the meantime.
            if !std::mem::take(&mut connection.queued) {
                continue;
            }
            connection.sending = true;
            let spare = std::mem::take(&mut connection.spare);
            sockets.send(connection.slot, std::mem::replace(&mut connection.output, spare));
        }
        if !sockets.has_work() && !spin.spin(|| sockets.find_work()) {
            sockets.wait(u64::MAX, || false).expect("a working driver");
            spin.woke();
        }
    }
}
