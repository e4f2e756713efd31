//! Messages between workers. Each worker has one multi-producer queue, which allocates memory only
//! for the messages in it. Messages arrive in the order in which they were sent.
//!
//! Sending never blocks or fails, so two workers that flood each other cannot deadlock. The sender
//! bounds the queue instead: it may have a window of unreceived messages per receiver, and
//! [`Mailbox::overflow_len`] tells it when to stop accepting requests that would send more. The
//! window is per sender, so that one busy sender cannot starve the others.
//!
//! Each event loop iteration receives, works and calls [`Mailbox::flush`]. That wakes, if they
//! sleep, the receivers of new messages and the stalled senders whose messages were received. One
//! thread owns a mailbox.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, fence};

use crossbeam_queue::SegQueue;

use crate::park::Waker;

/// The shared part of a worker's mailbox: the queue to which other workers send, its flow control
/// state and its waker.
struct Inbox<T> {
    /// Messages from other workers, each with the index of its sender.
    queue: SegQueue<(usize, T)>,
    /// The flow control state for each worker that sends to this mailbox, by worker index.
    flows: Box<[FlowControl]>,
    waker: Waker,
}

/// Flow control state for the messages from one worker to another, shared by the two.
#[derive(Default)]
struct FlowControl {
    /// The number of messages that the receiving worker has taken from this sender; wraps. Only the
    /// receiver writes it.
    received: AtomicU32,
    /// The sending worker has more unreceived messages than flow control allows, and must be woken
    /// when `received` changes. Only the sender writes it.
    stalled: AtomicBool,
}

/// A worker's private flow control counters for the messages that it exchanges with one other
/// worker.
#[derive(Clone, Default)]
struct Peer {
    /// The number of messages sent to the other worker so far; wraps.
    sent: u32,
    /// How many of our messages the other worker has received, as last read from
    /// [`FlowControl::received`]. That is read only when the flow control window seems full,
    /// because the receiver keeps writing its cache line.
    acknowledged: u32,
    sent_since_flush: bool,
    received_since_flush: bool,
    /// Whether the other worker is in [`Mailbox::active`].
    is_active: bool,
}

impl Peer {
    fn overflow_len(&self, window: u32) -> u32 {
        self.sent.wrapping_sub(self.acknowledged).saturating_sub(window)
    }

    /// Refreshes the sender's copy of how many messages the receiving worker has taken. Sets the
    /// shared `stalled` flag, which asks for a wake-up, if more than `window` are still unreceived,
    /// and otherwise clears it.
    fn synchronize(&mut self, flow: &FlowControl, window: u32) {
        self.acknowledged = flow.received.load(Relaxed);
        flow.stalled.store(self.overflow_len(window) > 0, Relaxed);
    }
}

/// One worker's endpoint for exchanging messages with all other workers.
pub struct Mailbox<T> {
    worker: usize,
    window: u32,
    inboxes: Arc<[Inbox<T>]>,
    peers: Box<[Peer]>,
    /// The workers with which messages were exchanged since the last flush, or to which too many
    /// are outstanding. An iteration looks at no others.
    active: Vec<usize>,
}

/// Creates connected mailboxes for `workers` workers. Each worker may have `window` unreceived
/// messages at another before [`Mailbox::overflow_len`] counts them.
///
/// Fails if the process is out of file descriptors: each mailbox needs an eventfd.
pub fn mesh<T: Send>(workers: usize, window: u32) -> io::Result<Vec<Mailbox<T>>> {
    let inbox = |_| {
        let flows = (0..workers).map(|_| FlowControl::default()).collect();
        Ok(Inbox { queue: SegQueue::new(), flows, waker: Waker::new()? })
    };
    let inboxes: Arc<[Inbox<T>]> = (0..workers).map(inbox).collect::<io::Result<_>>()?;
    let mailbox = |worker| Mailbox {
        worker,
        window,
        inboxes: Arc::clone(&inboxes),
        peers: vec![Peer::default(); workers].into(),
        active: Vec::new(),
    };
    Ok((0..workers).map(mailbox).collect())
}

impl<T: Send> Mailbox<T> {
    /// Returns the index of the worker that owns this mailbox.
    pub fn worker(&self) -> usize {
        self.worker
    }

    /// Returns the waker that ends this worker's sleep, for its driver and for threads that have
    /// no mailbox.
    pub fn waker(&self) -> &Waker {
        self.waker_of(self.worker)
    }

    pub fn waker_of(&self, worker: usize) -> &Waker {
        &self.inboxes[worker].waker
    }

    /// Sends `message` to worker `to` without waiting. The receiver can see the message at once; it
    /// is woken at [`Mailbox::flush`]. `to` may be this worker. Panics if it is out of range.
    pub fn send(&mut self, to: usize, message: T) {
        let inbox = &self.inboxes[to];
        let peer = &mut self.peers[to];
        inbox.queue.push((self.worker, message));
        peer.sent = peer.sent.wrapping_add(1);
        peer.sent_since_flush = true;
        if peer.overflow_len(self.window) == 1 {
            peer.synchronize(&inbox.flows[self.worker], self.window);
        }
        self.activate(to);
    }

    fn activate(&mut self, worker: usize) {
        if !std::mem::replace(&mut self.peers[worker].is_active, true) {
            self.active.push(worker);
        }
    }

    /// Returns how many unreceived messages to worker `to` exceed the flow control window. Only
    /// [`Mailbox::flush`] lowers the number, so a caller that checks after each flush misses no
    /// decrease.
    pub fn overflow_len(&self, to: usize) -> usize {
        self.peers[to].overflow_len(self.window) as usize
    }

    /// Takes the oldest message from another worker, and returns it with its sender's index.
    #[inline]
    pub fn receive_one(&mut self) -> Option<(usize, T)> {
        let inbox = &self.inboxes[self.worker];
        // Most iterations get no message, and `pop` takes far longer to find that out.
        if inbox.queue.is_empty() {
            return None;
        }
        let (from, message) = inbox.queue.pop()?;
        let received = &inbox.flows[from].received;
        received.store(received.load(Relaxed).wrapping_add(1), Relaxed);
        self.peers[from].received_since_flush = true;
        self.activate(from);
        Some((from, message))
    }

    /// Passes up to `budget` messages to `handle`, each with the index of the sending worker, and
    /// returns their number. If handling needs the mailbox itself, use [`Mailbox::receive_one`].
    pub fn receive(&mut self, budget: usize, mut handle: impl FnMut(usize, T)) -> usize {
        for count in 0..budget {
            match self.receive_one() {
                Some((from, message)) => handle(from, message),
                None => return count,
            }
        }
        budget
    }

    /// Wakes the sleeping workers to which this one has sent messages since the last flush, and the
    /// stalled senders whose messages it has received. Also updates [`Mailbox::overflow_len`]. Call
    /// it at the end of each event loop iteration.
    pub fn flush(&mut self) {
        let own_flows = &self.inboxes[self.worker].flows;
        self.active.retain(|&other| {
            let peer = &mut self.peers[other];
            let inbox = &self.inboxes[other];
            if peer.overflow_len(self.window) > 0 {
                peer.synchronize(&inbox.flows[self.worker], self.window);
            }
            let mut wake = std::mem::take(&mut peer.sent_since_flush);
            if std::mem::take(&mut peer.received_since_flush) && !wake {
                // The receiver stores `received`, fences and loads `stalled`. The sender stores
                // `stalled`, fences before it sleeps and loads `received`. So at least one of them
                // sees the other's store.
                fence(SeqCst);
                wake = own_flows[other].stalled.load(Relaxed);
            }
            if wake {
                inbox.waker.wake();
            }
            peer.is_active = peer.overflow_len(self.window) > 0;
            peer.is_active
        });
    }

    /// Whether a message from another worker is waiting, or a flush would lower
    /// [`Mailbox::overflow_len`]. Check this before sleeping.
    #[inline]
    pub fn has_work(&self) -> bool {
        !self.inboxes[self.worker].queue.is_empty()
            || self.active.iter().any(|&other| {
                let peer = &self.peers[other];
                let inbox = &self.inboxes[other];
                peer.overflow_len(self.window) > 0
                    && inbox.flows[self.worker].received.load(Relaxed) != peer.acknowledged
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Backend, DriverOptions, Drivers, Sockets};
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn mailboxes<const N: usize>(window: u32) -> [Mailbox<u32>; N] {
        mesh(N, window).unwrap().try_into().ok().unwrap()
    }

    fn sockets_for(mailbox: &Mailbox<u32>) -> Sockets {
        // Alternate between the drivers, so that each test has a thread on both.
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let backend = [Backend::IoUring, Backend::Epoll][NEXT.fetch_add(1, Ordering::Relaxed) % 2];
        let drivers = Drivers::select(backend, 1).unwrap();
        let mut sockets = Sockets::open(&drivers, DriverOptions::default()).unwrap();
        sockets.set_waker(mailbox.waker()).unwrap();
        sockets
    }

    fn sleep(sockets: &mut Sockets, mailbox: &Mailbox<u32>) {
        sockets.wait(u64::MAX, || mailbox.has_work()).unwrap();
        assert!(sockets.next_event().is_none());
    }

    #[test]
    fn messages_beyond_the_window_are_counted_and_keep_their_order() {
        // The second start makes the counters wrap.
        for start in [0, u32::MAX - 5] {
            let [mut sender, mut receiver] = mailboxes(4);
            sender.peers[1] = Peer { sent: start, acknowledged: start, ..Peer::default() };
            sender.inboxes[1].flows[0].received.store(start, Relaxed);
            (0..10).for_each(|message| sender.send(1, message));
            assert_eq!(sender.overflow_len(1), 6);
            assert!(!sender.has_work());
            let mut seen = Vec::new();
            for overflow in [2, 0, 0] {
                receiver.receive(4, |from, message| seen.push((from, message)));
                assert_eq!(sender.has_work(), sender.overflow_len(1) > 0);
                sender.flush();
                assert_eq!(sender.overflow_len(1), overflow);
            }
            assert_eq!(seen, (0..10).map(|message| (0, message)).collect::<Vec<_>>());
            assert!(!receiver.has_work() && !sender.has_work());
        }
    }

    #[test]
    fn a_receiver_that_keeps_up_causes_no_overflow() {
        let [mut sender, mut receiver] = mailboxes(4);
        for message in 0..100 {
            sender.send(1, message);
            assert_eq!(sender.overflow_len(1), 0);
            assert_eq!(receiver.receive_one(), Some((0, message)));
        }
    }

    #[test]
    fn one_sender_does_not_use_up_the_window_of_another() {
        let [_receiver, mut busy, mut quiet] = mailboxes(4);
        (0..100).for_each(|message| busy.send(0, message));
        quiet.send(0, 0);
        quiet.flush();
        assert_eq!((busy.overflow_len(0), quiet.overflow_len(0)), (96, 0));
    }

    /// Workers that stall on a full flow control window are woken. The receiver never replies, so
    /// only flow control can wake them; a lost wake-up hangs the test.
    #[test]
    fn stalled_senders_are_woken() {
        const MESSAGES: u32 = 10_000;
        let [mut receiver, senders @ ..] = mailboxes::<4>(2);
        let threads = senders.map(|mut mailbox| {
            std::thread::spawn(move || {
                let mut sockets = sockets_for(&mailbox);
                for message in 0..MESSAGES {
                    mailbox.send(0, message);
                    mailbox.flush();
                    while mailbox.overflow_len(0) > 0 {
                        sleep(&mut sockets, &mailbox);
                        mailbox.flush();
                    }
                }
            })
        });
        let mut sockets = sockets_for(&receiver);
        let mut expected = [MESSAGES, 0, 0, 0];
        while expected != [MESSAGES; 4] {
            sleep(&mut sockets, &receiver);
            receiver.receive(5, |from, message| {
                assert_eq!(message, expected[from]);
                expected[from] += 1;
            });
            receiver.flush();
        }
        for thread in threads {
            thread.join().unwrap();
        }
    }

    /// Both workers send far more than the window and sleep whenever they see nothing to do. A
    /// deadlock or a lost wake-up hangs.
    #[test]
    fn full_windows_in_both_directions_do_not_deadlock() {
        const MESSAGES: u32 = 50_000;
        let threads: Vec<_> = mesh::<u32>(2, 8)
            .unwrap()
            .into_iter()
            .map(|mut mailbox| {
                std::thread::spawn(move || {
                    let mut sockets = sockets_for(&mailbox);
                    let to = 1 - mailbox.worker();
                    let mut sent = 0;
                    let mut received = 0;
                    while sent < MESSAGES || received < MESSAGES || mailbox.overflow_len(to) > 0 {
                        while sent < MESSAGES && mailbox.overflow_len(to) < 4 {
                            mailbox.send(to, sent);
                            sent += 1;
                        }
                        mailbox.receive(5, |_, message| {
                            assert_eq!(message, received);
                            received += 1;
                        });
                        mailbox.flush();
                        let done = received == MESSAGES && mailbox.overflow_len(to) == 0;
                        if !done && (sent == MESSAGES || mailbox.overflow_len(to) >= 4) {
                            sleep(&mut sockets, &mailbox);
                        }
                    }
                })
            })
            .collect();
        for thread in threads {
            thread.join().unwrap();
        }
    }
}
