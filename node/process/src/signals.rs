//! Signal handling. SIGTERM and SIGINT request a shutdown, and a second SIGINT exits immediately.
//! SIGHUP, SIGUSR1, SIGPIPE and SIGXFSZ are ignored, so exceeding the file size limit is an
//! ordinary write error.
//!
//! A dedicated thread waits for signals, so that the second SIGINT works even if every worker is
//! stuck. That thread runs the wakers, which must only forward the notification, for example to an
//! eventfd or a mailbox.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex};

use signal_hook::consts::{SIGHUP, SIGINT, SIGPIPE, SIGTERM, SIGUSR1, SIGXFSZ};

/// The signal that requested a shutdown. It selects `shutdown-on-sigterm` or `shutdown-on-sigint`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum ShutdownSignal {
    Term = 1,
    Int = 2,
}

impl ShutdownSignal {
    fn from_number(number: u8) -> Option<Self> {
        [ShutdownSignal::Term, ShutdownSignal::Int].into_iter().find(|one| *one as u8 == number)
    }
}

type Waker = Box<dyn Fn(ShutdownSignal) + Send>;

/// A handle for receiving shutdown signals. Clones share the same state. A default one, as in
/// simulations, is connected to no signal.
#[derive(Clone, Default)]
pub struct Signals {
    shared: Arc<ReceivedSignals>,
}

#[derive(Default)]
struct ReceivedSignals {
    /// The latest [`ShutdownSignal`] that the server has not picked up yet, as a number, or 0 if
    /// there is none.
    news: AtomicU8,
    /// Whether a shutdown requested by a signal is in progress.
    pending: AtomicBool,
    wakers: Mutex<Vec<Waker>>,
}

impl Signals {
    /// Installs handlers for SIGTERM and SIGINT, and starts the thread that turns them into
    /// shutdown requests. Ignores SIGHUP, SIGUSR1, SIGPIPE and SIGXFSZ. Call it once, after
    /// daemonizing.
    pub fn watch() -> io::Result<Signals> {
        // Use a handler that sets an unused flag. Unlike SIG_IGN, it is not inherited by child
        // programs.
        let nobody_looks = Arc::new(AtomicBool::new(false));
        for ignored in [SIGHUP, SIGUSR1, SIGPIPE, SIGXFSZ] {
            signal_hook::flag::register(ignored, nobody_looks.clone())?;
        }
        let mut arriving = signal_hook::iterator::Signals::new([SIGTERM, SIGINT])?;
        let signals = Signals { shared: Arc::default() };
        let heard = signals.clone();
        std::thread::Builder::new().name("signals".into()).spawn(move || {
            for signal in arriving.forever() {
                heard.hear(if signal == SIGINT {
                    ShutdownSignal::Int
                } else {
                    ShutdownSignal::Term
                });
            }
        })?;
        Ok(signals)
    }

    /// Takes the pending shutdown signal, if any. Costs one atomic load when there is none.
    #[inline]
    pub fn take(&self) -> Option<ShutdownSignal> {
        if self.shared.news.load(Ordering::Acquire) == 0 {
            return None;
        }
        ShutdownSignal::from_number(self.shared.news.swap(0, Ordering::AcqRel))
    }

    /// Records that the shutdown was refused or aborted, so that the next SIGINT requests a new one
    /// instead of exiting immediately.
    pub fn clear(&self) {
        self.shared.pending.store(false, Ordering::Release);
    }

    /// Registers `waker` to run on the signal thread for every shutdown signal. Also calls it
    /// immediately if a signal is pending.
    pub fn on_shutdown(&self, waker: impl Fn(ShutdownSignal) + Send + 'static) {
        let mut wakers = ringfort_server::lock(&self.shared.wakers);
        let news = self.shared.news.load(Ordering::Acquire);
        if let Some(signal) = ShutdownSignal::from_number(news) {
            waker(signal);
        }
        wakers.push(Box::new(waker));
    }

    fn hear(&self, signal: ShutdownSignal) {
        let wakers = ringfort_server::lock(&self.shared.wakers);
        let again = self.shared.pending.swap(true, Ordering::AcqRel);
        if again && signal == ShutdownSignal::Int {
            ringfort_server::warning!(
                "Exiting immediately on SIGINT, without finishing the shutdown"
            );
            super::temporary_files::exit(1);
        }
        self.shared.news.store(signal as u8, Ordering::Release);
        let name = if signal == ShutdownSignal::Int { "SIGINT" } else { "SIGTERM" };
        ringfort_server::warning!("Received {name}, which requests a shutdown");
        for waker in &*wakers {
            waker(signal);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn wakers_registered_before_or_after_a_signal_are_called() {
        let signals = Signals { shared: Arc::default() };
        let (early, hears_early) = mpsc::channel();
        signals.on_shutdown(move |signal| early.send(signal).unwrap());
        signals.hear(ShutdownSignal::Term);
        assert_eq!(hears_early.try_recv(), Ok(ShutdownSignal::Term));
        let (late, hears_late) = mpsc::channel();
        signals.on_shutdown(move |signal| late.send(signal).unwrap());
        assert_eq!(hears_late.try_recv(), Ok(ShutdownSignal::Term));
        assert_eq!(signals.take(), Some(ShutdownSignal::Term));
        assert_eq!(signals.take(), None);
        // After a refused shutdown, SIGINT requests a new one and does not force an exit.
        signals.clear();
        signals.hear(ShutdownSignal::Int);
        assert_eq!(signals.take(), Some(ShutdownSignal::Int));
    }
}
