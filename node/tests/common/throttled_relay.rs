//! A TCP relay that stands for a slow or unreliable link from a primary to its replica. It limits,
//! counts, cuts or damages what the server sends, and passes the client's bytes unchanged.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use super::eventually;

struct Link {
    /// The bytes from the server that were forwarded, over all connections.
    forwarded: u64,
    /// Forwarding waits once this many bytes have been forwarded.
    allowed: u64,
    bytes_per_second: Option<u64>,
    /// The number of the forwarded byte to invert.
    damaged: Option<u64>,
    is_refusing: bool,
    has_ended: bool,
    /// Incremented by each cut, which ends the older connections.
    generation: u64,
    clients: Vec<TcpStream>,
    /// The server's ends of connections that it believes to be open.
    abandoned: Vec<TcpStream>,
    servers: Vec<TcpStream>,
}

type SharedLink = Arc<(Mutex<Link>, Condvar)>;

pub struct ThrottledRelay {
    port: u16,
    link: SharedLink,
}

impl ThrottledRelay {
    /// Starts a relay to `server_port` that forwards `allowed` bytes, until [`Self::allow`] raises
    /// that.
    pub fn to(server_port: u16, allowed: u64) -> ThrottledRelay {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
        let port = listener.local_addr().expect("an address").port();
        let link = Link {
            forwarded: 0,
            allowed,
            bytes_per_second: None,
            damaged: None,
            is_refusing: false,
            has_ended: false,
            generation: 0,
            clients: Vec::new(),
            abandoned: Vec::new(),
            servers: Vec::new(),
        };
        let link = Arc::new((Mutex::new(link), Condvar::new()));
        let shared = Arc::clone(&link);
        thread::spawn(move || accept(&listener, server_port, &shared));
        ThrottledRelay { port, link }
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    fn change(&self) -> MutexGuard<'_, Link> {
        let link = self.link.0.lock().unwrap();
        self.link.1.notify_all();
        link
    }

    pub fn allow(&self, total_bytes: u64) {
        self.change().allowed = total_bytes;
    }

    pub fn limit_rate(&self, bytes_per_second: u64) {
        self.change().bytes_per_second = Some(bytes_per_second);
    }

    pub fn damage_byte(&self, number: u64) {
        self.change().damaged = Some(number);
    }

    pub fn set_refusing(&self, is_refusing: bool) {
        self.change().is_refusing = is_refusing;
    }

    pub fn forwarded(&self) -> u64 {
        self.link.0.lock().unwrap().forwarded
    }

    /// Waits until all allowed bytes have been forwarded.
    pub fn wait_until_used_up(&self) {
        eventually("the relay forwards all that it may", || {
            let link = self.link.0.lock().unwrap();
            (link.forwarded >= link.allowed).then_some(())
        });
    }

    /// Closes all connections. Bytes in transit are lost.
    pub fn cut(&self) {
        self.cut_without_telling_the_server();
        let abandoned = std::mem::take(&mut self.change().abandoned);
        abandoned.iter().for_each(|server| drop(server.shutdown(Shutdown::Both)));
    }

    pub fn cut_without_telling_the_server(&self) {
        let mut link = self.change();
        link.generation += 1;
        link.clients.drain(..).for_each(|client| drop(client.shutdown(Shutdown::Both)));
        let servers = std::mem::take(&mut link.servers);
        link.abandoned.extend(servers);
    }
}

impl Drop for ThrottledRelay {
    fn drop(&mut self) {
        self.change().has_ended = true;
        self.cut();
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

fn accept(listener: &TcpListener, server_port: u16, shared: &SharedLink) {
    for client in listener.incoming().flatten() {
        let mut link = shared.0.lock().unwrap();
        if link.has_ended {
            return;
        }
        let server = (!link.is_refusing).then(|| TcpStream::connect(("127.0.0.1", server_port)));
        let Some(Ok(server)) = server else { continue };
        let copy = |stream: &TcpStream| stream.try_clone().expect("clone");
        for stream in [&client, &server] {
            stream.set_nodelay(true).expect("set TCP_NODELAY");
        }
        link.clients.push(copy(&client));
        link.servers.push(copy(&server));
        let (generation, down, up) = (link.generation, Arc::clone(shared), Arc::clone(shared));
        let (from, to) = (copy(&server), copy(&client));
        thread::spawn(move || forward(from, to, generation, &down));
        thread::spawn(move || {
            let _ = std::io::copy(&mut &client, &mut &server);
            if up.0.lock().unwrap().generation == generation {
                let _ = server.shutdown(Shutdown::Write);
            }
        });
    }
}

fn forward(mut server: TcpStream, mut client: TcpStream, generation: u64, shared: &SharedLink) {
    let (mut buffer, mut due) = (vec![0; 64 << 10], Instant::now());
    while let Ok(length @ 1..) = server.read(&mut buffer) {
        let mut rest = &mut buffer[..length];
        while !rest.is_empty() {
            let must_wait =
                |link: &mut Link| link.generation == generation && link.forwarded >= link.allowed;
            let mut link = shared.1.wait_while(shared.0.lock().unwrap(), must_wait).unwrap();
            if link.generation != generation {
                return;
            }
            let count = (rest.len() as u64).min(link.allowed - link.forwarded);
            let now;
            (now, rest) = rest.split_at_mut(count as usize);
            let damaged = link.damaged.and_then(|at| at.checked_sub(link.forwarded));
            damaged.filter(|at| *at < count).into_iter().for_each(|at| now[at as usize] ^= 0xff);
            link.forwarded += count;
            let seconds = link.bytes_per_second.map_or(0.0, |rate| count as f64 / rate as f64);
            drop(link);
            if client.write_all(now).is_err() {
                return;
            }
            // This sleep is the link's rate. Oversleeping is made up for, within 10 ms.
            due = due.max(Instant::now() - Duration::from_millis(10));
            due += Duration::from_secs_f64(seconds);
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
    }
    let _ = client.shutdown(Shutdown::Both);
}
