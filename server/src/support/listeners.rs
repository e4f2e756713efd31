//! Opens the TCP listeners, at startup and when the configuration changes. Worker 0 accepts on
//! them.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use ringfort_net::Sockets;
use ringfort_net::listen::{self, ListenError};

/// The listener number for plain-text clients. Roles may define numbers other than this and `TLS`.
pub const PLAIN: usize = 0;
pub const TLS: usize = 1;
/// A port whose clients stay on the worker that listens on it.
pub const OWN_PORT: usize = usize::MAX;

/// Listening sockets, each with the number of its kind of listener (such as plain text or TLS), to
/// be registered with a worker's driver.
#[derive(Debug, Default)]
pub struct Listeners(Vec<(usize, OwnedFd)>);

impl Listeners {
    pub fn add(&mut self, number: usize, sockets: impl IntoIterator<Item = OwnedFd>) {
        self.0.extend(sockets.into_iter().map(|socket| (number, socket)));
    }

    pub fn accept_in(self, sockets: &mut Sockets) {
        self.0.into_iter().for_each(|(number, socket)| sockets.listen(number, socket));
    }
}

/// The addresses to listen on, all with the same port. Port 0 disables listening.
#[derive(Clone, Debug, Default)]
pub struct Listen {
    pub hosts: Vec<Host>,
    pub port: u16,
    pub backlog: i32,
}

#[derive(Clone, Debug)]
pub struct Host {
    pub name: String,
    /// It is not an error if this address is unavailable on the machine.
    pub optional: bool,
}

/// Listening on some address failed. The details have already been logged.
#[derive(Clone, Copy, Debug)]
pub struct CannotListen;

/// Opens a listening socket for each address in `wanted`, skipping optional ones that are
/// unavailable. Opens none for port 0. Fails if a required address fails, or if all are skipped.
pub fn open(wanted: &Listen) -> Result<Vec<OwnedFd>, CannotListen> {
    if wanted.port == 0 {
        return Ok(Vec::new());
    }
    let open = |host: &Host| listen_when_free(&host.name, wanted.port, wanted.backlog);
    let opened = opened(wanted.hosts.iter(), open)?;
    let is_missing = opened.is_empty() && !wanted.hosts.is_empty();
    if is_missing { Err(CannotListen) } else { Ok(opened) }
}

fn opened<'a>(
    hosts: impl Iterator<Item = &'a Host>,
    open: impl Fn(&Host) -> Result<OwnedFd, ListenError>,
) -> Result<Vec<OwnedFd>, CannotListen> {
    let mut sockets = Vec::new();
    for host in hosts {
        match open(host) {
            Ok(socket) => sockets.push(socket),
            Err(error) if host.optional && error.is_unavailable() => {}
            Err(error) => {
                crate::warning!("{error}");
                return Err(CannotListen);
            }
        }
    }
    Ok(sockets)
}

/// Listens on one address, retrying briefly if it is in use. The kernel closes a killed node's
/// sockets only after tearing down its rings, a few milliseconds after the process is gone.
fn listen_when_free(host: &str, port: u16, backlog: i32) -> Result<OwnedFd, ListenError> {
    const PATIENCE: Duration = Duration::from_secs(1);
    const BETWEEN_TRIES: Duration = Duration::from_millis(2);
    let started = Instant::now();
    loop {
        match listen::listen_tcp(host, port, backlog) {
            Err(error) if error.is_taken() && started.elapsed() < PATIENCE => {
                std::thread::sleep(BETWEEN_TRIES);
            }
            result => return result,
        }
    }
}

/// Fails if `port` and `tls-port` are the same, because a port serves either plain text or TLS.
pub fn check_apart(plain: &Listen, tls: &Listen) -> Result<(), CannotListen> {
    if tls.port != 0 && tls.port == plain.port {
        crate::warning!("port and tls-port are both {}. For TLS alone, set 'port 0'.", tls.port);
        return Err(CannotListen);
    }
    Ok(())
}

/// Changes the TCP listeners to match `plain` and `tls`. A port that switches between the two keeps
/// its socket, and existing connections stay open. After an error, the listeners are unchanged.
pub fn reopen_listeners(
    sockets: &mut Sockets,
    plain: &Listen,
    tls: &Listen,
) -> Result<(), CannotListen> {
    check_apart(plain, tls)?;
    let old =
        sockets.listeners().filter(|(number, file)| *number <= TLS && !listen::is_unix(*file));
    let old: Vec<_> = old.map(|(_, file)| file).collect();
    let mut kept = HashMap::new();
    let mut new = Listeners::default();
    for (number, wanted) in [(PLAIN, plain), (TLS, tls)] {
        if wanted.port == 0 {
            continue;
        }
        let kept_before = kept.len();
        let missing = wanted.hosts.iter().filter(|host| {
            let name = listen::listening_address(&host.name, wanted.port);
            let same = old.iter().find(|file| name == Some(listen::local_address(**file)));
            if let Some(file) = same {
                kept.insert(*file, number);
            }
            same.is_none()
        });
        let opened = opened(missing, |host| {
            listen::listen_tcp_overlapping(&old, &host.name, wanted.port, wanted.backlog)
        })?;
        if kept.len() == kept_before && opened.is_empty() && !wanted.hosts.is_empty() {
            return Err(CannotListen);
        }
        new.add(number, opened);
    }
    sockets.renumber(
        |number, file| if old.contains(&file) { kept.get(&file).copied() } else { Some(number) },
    );
    new.accept_in(sockets);
    Ok(())
}
