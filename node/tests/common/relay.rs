//! A TCP relay that can be paused to simulate a temporary network partition. Bytes that arrive
//! while it is paused are delivered when it resumes.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

#[derive(Default)]
struct RelayGate {
    is_shut: bool,
    has_ended: bool,
}

pub struct PausableRelay {
    port: u16,
    state: Arc<(Mutex<RelayGate>, Condvar)>,
}

impl PausableRelay {
    /// Starts a TCP relay that listens on a free loopback port and forwards each connection to
    /// `server_port`. Tests pause it to simulate a network partition.
    pub fn to(server_port: u16) -> PausableRelay {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
        let port = listener.local_addr().expect("an address").port();
        let state = Arc::<(Mutex<RelayGate>, Condvar)>::default();
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for client in listener.incoming() {
                if !wait_until_open(&shared) {
                    return;
                }
                let Ok(client) = client else { continue };
                let Ok(server) = TcpStream::connect(("127.0.0.1", server_port)) else { continue };
                let ends = [(&client, &server), (&server, &client)];
                for (from, to) in ends.map(|(from, to)| (from.try_clone(), to.try_clone())) {
                    let shared = Arc::clone(&shared);
                    thread::spawn(move || carry(from.expect("clone"), to.expect("clone"), &shared));
                }
            }
        });
        PausableRelay { port, state }
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn set_shut(&self, is_shut: bool) {
        self.state.0.lock().unwrap().is_shut = is_shut;
        self.state.1.notify_all();
    }
}

impl Drop for PausableRelay {
    fn drop(&mut self) {
        self.state.0.lock().unwrap().has_ended = true;
        self.state.1.notify_all();
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

/// Blocks while the relay is paused. Returns false if the relay has been dropped.
fn wait_until_open((state, changed): &(Mutex<RelayGate>, Condvar)) -> bool {
    let is_waiting = |state: &mut RelayGate| state.is_shut && !state.has_ended;
    let state = changed.wait_while(state.lock().unwrap(), is_waiting).unwrap();
    !state.has_ended
}

fn carry(mut from: TcpStream, mut to: TcpStream, state: &(Mutex<RelayGate>, Condvar)) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if !wait_until_open(state) || to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    wait_until_open(state);
    let _ = to.shutdown(Shutdown::Both);
    let _ = from.shutdown(Shutdown::Both);
}
