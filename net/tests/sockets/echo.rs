//! An echo server that the tests drive.

use std::collections::HashMap;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;

use ringfort_net::listen::{listen_tcp, local_address};
use ringfort_net::{Backend, ConnectionSlot, DriverOptions, EndReason, Event, Sockets, Token};

/// An echo server on the test's own thread.
pub struct Echo {
    pub sockets: Sockets,
    pub connections: HashMap<Token, Connection>,
    next_token: u64,
    pub received_bytes: usize,
    pub ended: Vec<(Token, EndReason)>,
    pub echo: bool,
}

pub struct Connection {
    slot: ConnectionSlot,
    pub output: Vec<u8>,
    pub sending: bool,
    ended: bool,
}

impl Echo {
    pub fn new(backend: Backend, options: DriverOptions) -> Echo {
        Echo {
            sockets: crate::open(backend, options),
            connections: HashMap::new(),
            next_token: 0,
            received_bytes: 0,
            ended: Vec::new(),
            echo: true,
        }
    }

    pub fn listen(&mut self) -> String {
        let socket = listen_tcp("127.0.0.1", 0, 1024).unwrap();
        let address = local_address(socket.as_raw_fd());
        self.sockets.listen(7, socket);
        address
    }

    pub fn attach(&mut self, socket: OwnedFd) -> Token {
        let token = Token(self.next_token);
        self.next_token += 1;
        let slot = self.sockets.attach(token, socket.into());
        self.connections
            .insert(token, Connection { slot, output: Vec::new(), sending: false, ended: false });
        token
    }

    /// Creates a socket pair, attaches one end, and returns the other for the test.
    pub fn pair(&mut self) -> (Token, UnixStream) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        (self.attach(ours.into()), theirs)
    }

    pub fn iterate(&mut self) {
        self.sockets.iterate_waiting().unwrap();
        while let Some(event) = self.sockets.next_event() {
            self.handle(event);
        }
    }

    pub fn handle(&mut self, event: Event) {
        match event {
            Event::Accepted { listener, socket } => {
                assert_eq!(listener, 7);
                self.attach(socket);
            }
            Event::AcceptFailed { .. } => {}
            Event::Received { token, buffer } => {
                self.received_bytes += buffer.len();
                let connection = self.connections.get_mut(&token).expect("a live token");
                assert!(!connection.ended);
                if self.echo {
                    connection.output.extend_from_slice(&buffer);
                    drop(buffer);
                    self.send(token);
                }
            }
            Event::Ended { token, reason } => {
                let connection = self.connections.get_mut(&token).expect("a live token");
                assert!(!std::mem::replace(&mut connection.ended, true), "ended twice");
                self.ended.push((token, reason));
                if !connection.sending {
                    self.close(token);
                }
            }
            Event::PiecesSent { .. } => unreachable!("only buffers are sent here"),
            Event::Sent { token, result, .. } => {
                let connection = self.connections.get_mut(&token).expect("a live token");
                connection.sending = false;
                if result.is_err() || (connection.ended && connection.output.is_empty()) {
                    self.close(token);
                } else {
                    self.send(token);
                }
            }
        }
    }

    pub fn send(&mut self, token: Token) {
        let connection = self.connections.get_mut(&token).unwrap();
        if !connection.sending && !connection.output.is_empty() {
            connection.sending = true;
            self.sockets.send(connection.slot, std::mem::take(&mut connection.output));
        }
    }

    pub fn close(&mut self, token: Token) {
        let connection = self.connections.remove(&token).unwrap();
        self.sockets.close(connection.slot);
    }

    pub fn slot(&self, token: Token) -> ConnectionSlot {
        self.connections[&token].slot
    }
}

pub fn pattern(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at * 31 + at / 251) as u8).collect()
}
