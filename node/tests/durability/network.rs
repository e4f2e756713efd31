//! A network that tests can partition without privileges.
//!
//! Each server is a *host* with its own loopback address. It announces the ports of relays instead
//! of its own, so all traffic from its peers passes through them. A relay identifies the peer by the
//! source address. Clients use the real ports, and are never cut off.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use crate::common::ports::free_port;

/// The last byte of host 0's address.
const FIRST_HOST: u8 = 10;

pub fn host_ip(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, FIRST_HOST + host as u8)
}

/// An interruption of the traffic from one host to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    pub from: usize,
    pub to: usize,
    /// Whether connections are closed when they carry data. Otherwise the data arrives after the
    /// cut has healed, as it does when TCP retransmits.
    pub resets: bool,
}

#[derive(Default)]
struct Links {
    cuts: Mutex<Vec<Cut>>,
    healed: Condvar,
}

impl Links {
    /// Waits while traffic is stalled. Returns false if the connection must be closed.
    fn wait_for_passage(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let applies = |cut: &&Cut| from.ip() == host_ip(cut.from) && to.ip() == host_ip(cut.to);
        let mut cuts = self.cuts.lock().unwrap();
        loop {
            match cuts.iter().find(applies) {
                None => return true,
                Some(cut) if cut.resets => return false,
                Some(_) => cuts = self.healed.wait(cuts).unwrap(),
            }
        }
    }
}

/// A port that a server can announce before the server's own port is known.
pub struct RelayPort(TcpListener);

impl RelayPort {
    pub fn bind(host: usize) -> RelayPort {
        let bound = (0..20).find_map(|_| TcpListener::bind((host_ip(host), free_port())).ok());
        RelayPort(bound.expect("a free port"))
    }

    pub fn address(&self) -> SocketAddr {
        self.0.local_addr().expect("an address")
    }
}

#[derive(Default)]
pub struct Network {
    links: Arc<Links>,

    relays: Vec<SocketAddr>,
    /// The relays stop accepting connections once this is dropped.
    is_alive: Arc<()>,
}

impl Network {
    /// Forwards the connections that `port` accepts to `server`.
    pub fn relay(&mut self, port: RelayPort, server: SocketAddr) {
        self.relays.push(port.address());
        let (links, is_alive) = (Arc::clone(&self.links), Arc::downgrade(&self.is_alive));
        thread::spawn(move || {
            for peer in port.0.incoming().take_while(|_| is_alive.strong_count() > 0).flatten() {
                let links = Arc::clone(&links);
                thread::spawn(move || forward(&peer, server, &links));
            }
        });
    }

    pub fn cut(&self, cuts: &[Cut]) {
        self.links.cuts.lock().unwrap().extend(cuts);
    }

    /// Undoes one call of [`Network::cut`]. An equal cut from another call stays in force.
    pub fn heal(&self, healed: &[Cut]) {
        let mut cuts = self.links.cuts.lock().unwrap();
        for cut in healed {
            let at = cuts.iter().position(|other| other == cut).expect("a cut in force");
            cuts.remove(at);
        }
        self.links.healed.notify_all();
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.is_alive = Arc::default();
        self.links.cuts.lock().unwrap().clear();
        self.links.healed.notify_all();
        for relay in &self.relays {
            // Wakes the thread that accepts connections.
            let _ = TcpStream::connect(relay);
        }
    }
}

fn forward(peer: &TcpStream, target: SocketAddr, links: &Links) {
    let source = peer.peer_addr().ok().filter(|source| links.wait_for_passage(*source, target));
    let Some(source) = source else { return };
    let Ok(server) = TcpStream::connect(target) else { return };
    thread::scope(|scope| {
        scope.spawn(|| copy(&server, peer, || links.wait_for_passage(target, source)));
        copy(peer, &server, || links.wait_for_passage(source, target));
    });
}

fn copy(mut from: &TcpStream, mut to: &TcpStream, wait_for_passage: impl Fn() -> bool) {
    let _ = to.set_nodelay(true);
    let mut buffer = [0; 16 << 10];
    loop {
        // The end of the stream does not cross a cut either.
        let length = from.read(&mut buffer).unwrap_or(0);
        if !wait_for_passage() || length == 0 || to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
    let _ = from.shutdown(Shutdown::Both);
}
