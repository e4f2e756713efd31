//! TLS handshakes of the connections that this worker has accepted. They run on helper threads, and
//! are limited in time and number.
//!
//! They may use the file descriptors that `maxclients` leaves free. Beyond that the oldest is
//! aborted, so that silent peers cannot lock others out. The cluster's control thread has its own
//! helper, so a storm of clients does not delay the bus.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_net::Stream;
use ringfort_net::handshaker::Handshaker;
use ringfort_tls::{PeerKind, TlsError};

use crate::state::settings::Settings;
use crate::state::shared::ServerShared;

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
    pub(crate) fn are_under_way(&self) -> bool {
        !self.under_way.is_empty()
    }

    /// Hands `socket` to a helper thread, of which clients get up to `workers`. Returns the
    /// handshake's number and a future for its result.
    pub(crate) fn begin(
        &mut self,
        shared: &ServerShared,
        workers: usize,
        socket: OwnedFd,
        callers: PeerKind,
        now_ms: u64,
    ) -> Result<(u64, impl Future<Output = Result<Stream, TlsError>> + use<>), TlsError> {
        let handshake = shared.certificates.current().map_err(TlsError::Io)?.accept(callers)?;
        let (wanted, nice) = match callers {
            PeerKind::Clients => (workers.min(THREADS_MAX), NICE),
            PeerKind::Nodes => (1, 0),
        };
        if self.threads.len() < wanted {
            match Handshaker::start(nice) {
                Ok(thread) => self.threads.push(thread),
                Err(error) if self.threads.is_empty() => return Err(TlsError::Io(error)),
                Err(_) => {}
            }
        }
        self.next += 1;
        let number = self.next;
        let thread = self.next as usize % self.threads.len();
        self.under_way.insert(number, PendingHandshake { thread, at_ms: now_ms });
        shared.handshakes.fetch_add(1, Relaxed);
        Ok((number, self.threads[thread].begin(number, socket, handshake)))
    }

    /// Aborts the oldest handshakes while they have timed out or there are too many for
    /// `maxclients`. Returns how many it aborted.
    pub(crate) fn limit(&mut self, shared: &ServerShared, settings: &Settings, now_ms: u64) -> u64 {
        let mut aborted = 0;
        while let Some((&number, oldest)) = self.under_way.first_key_value() {
            let all = shared.clients.load(Relaxed) + shared.handshakes.load(Relaxed);
            let is_crowded = all > settings.maxclients && self.under_way.len() > SPARE;
            if !is_crowded && now_ms < oldest.at_ms + settings.handshake_timeout_ms {
                break;
            }
            self.threads[oldest.thread].give_up(number);
            self.forget(shared, number);
            aborted += 1;
        }
        aborted
    }

    /// Stops counting handshake `number`, which has ended.
    pub(crate) fn forget(&mut self, shared: &ServerShared, number: u64) {
        if self.under_way.remove(&number).is_some() {
            shared.handshakes.fetch_sub(1, Relaxed);
        }
    }
}
