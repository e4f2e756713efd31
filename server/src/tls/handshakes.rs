//! TLS handshakes of the connections that this worker has accepted. They run on helper threads, and
//! are limited in time and number.
//!
//! They may use the file descriptors that `maxclients` leaves free. Beyond that the oldest is
//! aborted, so that silent peers cannot lock others out. The cluster's control thread has its own
//! helper, so a storm of clients does not delay the bus.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::Ordering::Relaxed;

use ringfort_net::handshaker::Handshaker;
use ringfort_net::{Stream, listen};
use ringfort_tls::{PeerKind, TlsError};

use crate::role::Role;
use crate::server::Server;

/// The number of concurrent TLS handshakes that a worker may have even when `maxclients` is
/// reached. A client over `maxclients` can receive its error only after a handshake.
const SPARE: usize = 16;

/// The maximum number of TLS handshake threads. Each uses two of the reserved file descriptors.
const THREADS_MAX: usize = 8;

/// The nice value of handshake threads, so that they yield a shared CPU when the worker wakes. They
/// still get a quarter of it next to a worker that never sleeps; with 19, a busy machine would
/// accept no new clients.
const NICE: i32 = 5;

#[derive(Default)]
pub(crate) struct Handshakes {
    /// The helper threads that perform TLS handshakes, started on demand.
    threads: Vec<Handshaker>,
    /// The TLS handshakes in progress by sequence number, oldest first.
    under_way: BTreeMap<u64, PendingHandshake>,
    next: u64,
}

struct PendingHandshake {
    thread: usize,
    /// When the TLS handshake started, in monotonic milliseconds.
    at_ms: u64,
}

impl Handshakes {
    pub fn are_under_way(&self) -> bool {
        !self.under_way.is_empty()
    }
}

/// Starts the TLS handshake of an accepted socket. On success, the connection is passed to the
/// role.
pub(crate) fn begin_handshake<R: Role>(
    server: &mut Server<R>,
    listener: usize,
    socket: OwnedFd,
    callers: PeerKind,
) {
    let peer = listen::peer_address(socket.as_raw_fd());
    server.handshakes.next += 1;
    let number = server.handshakes.next;
    let outcome = match server.hand_to_thread(number, socket, callers) {
        Ok(outcome) => outcome,
        Err(fault) => return server.log_tls_failure(&peer, &fault),
    };
    let worker = server.handle();
    server.spawn(async move {
        let outcome = outcome.await;
        let mut role = worker.borrow_mut();
        role.server_mut().forget_handshake(number);
        match outcome {
            Ok(stream) => role.accepted(listener, stream),
            Err(TlsError::Silent) => {
                crate::verbose!("{peer} disconnected before the TLS handshake")
            }
            Err(fault) => role.server_mut().log_tls_failure(&peer, &fault),
        }
    });
}

impl<R: Role> Server<R> {
    fn hand_to_thread(
        &mut self,
        number: u64,
        socket: OwnedFd,
        callers: PeerKind,
    ) -> Result<impl Future<Output = Result<Stream, TlsError>> + use<R>, TlsError> {
        let handshake =
            self.shared.certificates.current().map_err(TlsError::Io)?.accept(callers)?;
        let Handshakes { threads, under_way, .. } = &mut self.handshakes;
        let (wanted, nice) = match callers {
            PeerKind::Clients => (self.workers.min(THREADS_MAX), NICE),
            PeerKind::Nodes => (1, 0),
        };
        if threads.len() < wanted {
            match Handshaker::start(nice) {
                Ok(thread) => threads.push(thread),
                Err(error) if threads.is_empty() => return Err(TlsError::Io(error)),
                Err(_) => {}
            }
        }
        let thread = number as usize % threads.len();
        under_way.insert(number, PendingHandshake { thread, at_ms: self.now.mono_ms() });
        self.shared.handshakes.fetch_add(1, Relaxed);
        Ok(threads[thread].begin(number, socket, handshake))
    }

    /// Aborts the oldest TLS handshakes while they have timed out or there are too many for
    /// `maxclients`. Called periodically and after every accept.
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
