//! The handshakes of connections that this core has accepted: made by threads of its own, bounded here in time and number.
//!
//! They may take the descriptors that `maxclients` leaves. Beyond that the oldest is given up, so that peers who say nothing
//! keep nobody out. The core of a cluster has its own thread: a storm of clients does not delay the bus.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::Ordering::Relaxed;

use ringfort_net::handshaker::Handshaker;
use ringfort_net::{Stream, listen};
use ringfort_tls::{Callers, Fault};

use crate::role::Role;
use crate::server::Server;

/// So many a core may always have: who is one too many for `maxclients` can only be told behind a handshake.
const SPARE: usize = 16;

/// Each takes two of the descriptors that the process reserves.
const THREADS_MAX: usize = 8;

/// On a CPU that it shares with a core, a thread with this value makes way when the core wakes. It still gets a quarter beside
/// one that never sleeps; with 19 a busy machine would take no new clients.
const NICE: i32 = 5;

#[derive(Default)]
pub(crate) struct Handshakes {
    /// Started when the first ones come.
    threads: Vec<Handshaker>,
    /// By their numbers, so the oldest is first.
    under_way: BTreeMap<u64, Begun>,
    next: u64,
}

struct Begun {
    thread: usize,
    /// Of the monotonic clock.
    at_ms: u64,
}

impl Handshakes {
    pub fn are_under_way(&self) -> bool {
        !self.under_way.is_empty()
    }
}

/// The role gets the connection when its handshake has succeeded.
pub(crate) fn begin_handshake<R: Role>(
    server: &mut Server<R>,
    listener: usize,
    socket: OwnedFd,
    callers: Callers,
) {
    let peer = listen::peer_address(socket.as_raw_fd());
    server.handshakes.next += 1;
    let number = server.handshakes.next;
    let outcome = match server.hand_to_thread(number, socket, callers) {
        Ok(outcome) => outcome,
        Err(fault) => return server.complain_of_tls(&peer, &fault),
    };
    let core = server.handle();
    server.spawn(async move {
        let outcome = outcome.await;
        let mut role = core.borrow_mut();
        role.server_mut().forget_handshake(number);
        match outcome {
            Ok(stream) => role.accepted(listener, stream),
            Err(Fault::Silent) => crate::verbose!("{peer} has left before a TLS handshake"),
            Err(fault) => role.server_mut().complain_of_tls(&peer, &fault),
        }
    });
}

impl<R: Role> Server<R> {
    fn hand_to_thread(
        &mut self,
        number: u64,
        socket: OwnedFd,
        callers: Callers,
    ) -> Result<impl Future<Output = Result<Stream, Fault>> + use<R>, Fault> {
        let handshake = self.shared.certificates.current().map_err(Fault::Io)?.accept(callers)?;
        let Handshakes { threads, under_way, .. } = &mut self.handshakes;
        let (wanted, nice) = match callers {
            Callers::Clients => (self.cores.min(THREADS_MAX), NICE),
            Callers::Nodes => (1, 0),
        };
        if threads.len() < wanted {
            match Handshaker::start(nice) {
                Ok(thread) => threads.push(thread),
                Err(error) if threads.is_empty() => return Err(Fault::Io(error)),
                Err(_) => {}
            }
        }
        let thread = number as usize % threads.len();
        under_way.insert(number, Begun { thread, at_ms: self.now.mono_ms() });
        self.shared.handshakes.fetch_add(1, Relaxed);
        Ok(threads[thread].begin(number, socket, handshake))
    }

    /// Gives up those that are too old or too many. Called by the clock, and after every accept.
    pub(crate) fn limit_handshakes(&mut self) {
        while let Some((&number, oldest)) = self.handshakes.under_way.first_key_value() {
            let all = self.shared.clients.load(Relaxed) + self.shared.handshakes.load(Relaxed);
            let is_crowded =
                all > self.settings.maxclients && self.handshakes.under_way.len() > SPARE;
            if !is_crowded && self.now.mono_ms() < oldest.at_ms + self.settings.handshake_timeout_ms
            {
                return;
            }
            self.handshakes.threads[oldest.thread].give_up(number);
            self.stats.connections_rejected += 1;
            self.forget_handshake(number);
        }
    }

    fn forget_handshake(&mut self, number: u64) {
        if self.handshakes.under_way.remove(&number).is_some() {
            self.shared.handshakes.fetch_sub(1, Relaxed);
        }
    }
}
