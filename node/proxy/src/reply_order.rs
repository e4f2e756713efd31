//! Puts a client's replies in command order, although backends answer in any order, and briefly
//! delays output so that the replies to a pipeline leave in one send.

use std::cell::RefCell;
use std::collections::VecDeque;

use ringfort_server::{ConnectionId, PendingReplies, Server, Wait};

use super::wait::Writes;
use super::{Connection, Proxy};

/// The longest that output waits for outstanding replies: a few round trips to a node on the same
/// machine.
const DELAY_US_MAX: u64 = 500;

/// Output of this many bytes is sent without waiting, because batching more gains nothing.
const DELAYED_BYTES_MAX: usize = 16 << 10;

#[derive(Debug)]
enum QueuedReply {
    /// The reply to a forwarded command. With `silent`, it is discarded (CLIENT REPLY).
    Waiting {
        silent: bool,
    },
    Ready(Vec<u8>),
}

#[derive(Clone, Copy, Debug)]
struct OutputDelay {
    /// The sequence number after that of the last command whose reply the output waits for.
    end: u64,
    /// When the output is sent at the latest, in monotonic microseconds.
    until_us: u64,
}

/// A client's replies, from that of its oldest unanswered command onward.
#[derive(Default)]
pub struct ReplyOrder {
    queue: VecDeque<QueuedReply>,
    /// The sequence number of the first entry of `queue`.
    first: u64,
    /// The bytes of the finished replies in `queue`, except the last entry, which may still grow.
    ready_bytes: usize,
    outstanding: u32,
    last_reply_bytes: usize,
    delay: Option<OutputDelay>,
    /// The sequence number of a reply that pushes need not wait for.
    passable: Option<u64>,
    pub writes: Writes,
}

impl ReplyOrder {
    /// Returns the number of forwarded commands that await a reply.
    pub fn outstanding(&self) -> u32 {
        self.outstanding
    }

    /// Returns the size of the last reply from a backend, as an estimate for the next ones.
    pub fn last_reply_bytes(&self) -> usize {
        self.last_reply_bytes
    }

    /// Reserves the next position for the reply to a forwarded command, and returns its sequence
    /// number. With `silent`, the reply is discarded.
    pub fn reserve(&mut self, silent: bool) -> u64 {
        if let Some(QueuedReply::Ready(last)) = self.queue.back() {
            self.ready_bytes += last.len();
        }
        self.queue.push_back(QueuedReply::Waiting { silent });
        self.outstanding += 1;
        self.first + self.queue.len() as u64 - 1
    }

    /// Lets pushes overtake the only outstanding reply, for which the client's later commands must
    /// wait. Otherwise a blocked pop would hold back invalidations, and the cache would be stale.
    pub fn let_pushes_pass(&mut self) {
        self.passable = Some(self.first);
    }

    /// Returns whether the reply with number `sequence` is still outstanding.
    #[inline]
    pub fn awaits(&self, sequence: u64) -> bool {
        let index = sequence.checked_sub(self.first);
        let queued = index.and_then(|index| self.queue.get(index as usize));
        matches!(queued, Some(QueuedReply::Waiting { .. }))
    }

    /// Stores the outstanding reply with number `sequence`, and moves all replies that are now in
    /// order to `output`.
    pub fn settle(&mut self, sequence: u64, reply: &[u8], output: &mut Vec<u8>) {
        self.outstanding -= 1;
        self.last_reply_bytes = reply.len();
        let index = (sequence - self.first) as usize;
        let silent = matches!(self.queue[index], QueuedReply::Waiting { silent: true });
        let reply = if silent { &[] } else { reply };
        if index > 0 {
            if index + 1 < self.queue.len() {
                self.ready_bytes += reply.len();
            }
            let mut kept = spare_reply();
            kept.extend_from_slice(reply);
            self.queue[index] = QueuedReply::Ready(kept);
            return;
        }
        self.queue.pop_front();
        self.first += 1;
        output.extend_from_slice(reply);
        while let Some(QueuedReply::Ready(bytes)) = self.queue.front_mut() {
            let bytes = std::mem::take(bytes);
            output.extend_from_slice(&bytes);
            if self.queue.len() > 1 {
                self.ready_bytes -= bytes.len();
            }
            self.queue.pop_front();
            self.first += 1;
            reuse_reply(bytes);
        }
    }

    /// Returns whether `output_bytes` of output should wait for outstanding replies, and starts or
    /// ends that delay. `is_stalled` says that the rest of the pipeline has yet to run, so that the
    /// client is not reading.
    fn delays(&mut self, output_bytes: usize, is_stalled: bool, now_us: u64) -> bool {
        let end = self.first + self.queue.len() as u64;
        let delay = self.delay.get_or_insert(OutputDelay { end, until_us: now_us + DELAY_US_MAX });
        let delays = self.outstanding > 0
            && (is_stalled || self.first < delay.end)
            && now_us < delay.until_us
            && output_bytes < DELAYED_BYTES_MAX;
        if !delays {
            self.delay = None;
        }
        delays
    }
}

impl PendingReplies for ReplyOrder {
    #[inline]
    fn buffer(&mut self) -> Option<&mut Vec<u8>> {
        if let QueuedReply::Waiting { .. } = self.queue.back()? {
            if self.passable == Some(self.first) {
                return None;
            }
            self.queue.push_back(QueuedReply::Ready(spare_reply()));
        }
        match self.queue.back_mut() {
            Some(QueuedReply::Ready(bytes)) => Some(bytes),
            _ => unreachable!("the last entry is a finished reply"),
        }
    }

    #[inline]
    fn count(&self) -> usize {
        self.queue.len()
    }

    #[inline]
    fn bytes(&self) -> usize {
        match self.queue.back() {
            Some(QueuedReply::Ready(last)) => self.ready_bytes + last.len(),
            _ => self.ready_bytes,
        }
    }

    fn memory_bytes(&self) -> usize {
        let capacity = |queued: &QueuedReply| match queued {
            QueuedReply::Waiting { .. } => 0,
            QueuedReply::Ready(bytes) => bytes.capacity(),
        };
        self.queue.iter().map(capacity).sum()
    }
}

/// Ends a client's wait if it waits for backends and all have answered, or for its output to drain
/// and that has been sent. Returns whether it did.
pub fn end_wait_if_over(client: &mut Connection) -> bool {
    let is_over = match client.wait() {
        Wait::Remote => client.pending_replies().outstanding == 0,
        // If a send is in flight, its completion resumes the connection.
        Wait::Output => !client.is_sending() && client.waiting_output_bytes() == 0,
        _ => false,
    };
    if is_over {
        client.set_wait(Wait::None);
    }
    is_over
}

/// The deadlines and indexes of one worker's clients whose output is delayed, by deadline.
#[derive(Default)]
pub struct DelayedOutput(VecDeque<(u64, ConnectionId)>);

impl DelayedOutput {
    /// Returns whether the client's output should wait for outstanding replies.
    pub fn delays(&mut self, index: ConnectionId, client: &mut Connection, now_us: u64) -> bool {
        let output_bytes = client.output().len();
        let is_waiting = client.wait() == Wait::Remote;
        let replies = client.pending_replies_mut();
        let was_delayed = replies.delay.is_some();
        let delays = replies.delays(output_bytes, is_waiting, now_us);
        if !was_delayed && let Some(delay) = replies.delay {
            self.0.push_back((delay.until_us, index));
        }
        delays
    }

    /// Schedules the output of the clients whose delay has expired.
    pub fn release_due(&mut self, server: &mut Server<Proxy>) {
        while let Some(&(until_us, index)) = self.0.front()
            && until_us <= server.now().mono_us
        {
            self.0.pop_front();
            server.list_dirty(index);
        }
    }

    /// Returns when the next delay expires, in monotonic microseconds.
    pub fn next_due_us(&mut self, server: &mut Server<Proxy>) -> Option<u64> {
        while let Some(&(until_us, index)) = self.0.front() {
            let delay = server.connection(index).and_then(|client| client.pending_replies().delay);
            if delay.is_some_and(|delay| delay.until_us == until_us) {
                return Some(until_us);
            }
            self.0.pop_front();
        }
        None
    }
}

thread_local! {
    /// A per-thread pool of empty buffers for replies that are queued behind a command forwarded to
    /// another node ([`QueuedReply::Ready`]). Nearly every forwarded command needs one.
    static SPARE_REPLIES: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// The range of capacities, in bytes, of the buffers for queued replies that are kept for reuse.
/// With `SPARE_REPLIES_MAX`, a worker keeps at most 1 MiB.
const SPARE_REPLY_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;
const SPARE_REPLIES_MAX: usize = 1024;

fn spare_reply() -> Vec<u8> {
    let spare = SPARE_REPLIES.with_borrow_mut(Vec::pop);
    spare.unwrap_or_else(|| Vec::with_capacity(*SPARE_REPLY_BYTES.start()))
}

fn reuse_reply(mut reply: Vec<u8>) {
    if SPARE_REPLY_BYTES.contains(&reply.capacity()) {
        SPARE_REPLIES.with_borrow_mut(|spare| {
            if spare.len() < SPARE_REPLIES_MAX {
                reply.clear();
                spare.push(reply);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply_locally(order: &mut ReplyOrder, output: &mut Vec<u8>, reply: &[u8]) {
        order.buffer().unwrap_or(output).extend_from_slice(reply);
    }

    /// Replies are output in command order, whatever order they arrive in. A silenced one is
    /// dropped, and queued ones count as waiting output.
    #[test]
    fn replies_are_sent_in_order_and_counted() {
        let order = &mut ReplyOrder::default();
        let output = &mut Vec::new();
        reply_locally(order, output, b"a");
        let first = order.reserve(false);
        reply_locally(order, output, b"c");
        reply_locally(order, output, b"d");
        let second = order.reserve(false);
        let silent = order.reserve(true);
        reply_locally(order, output, b"g");
        assert_eq!((&output[..], order.bytes()), (&b"a"[..], 3));
        order.settle(silent, b"never", output);
        order.settle(second, b"ef", output);
        assert_eq!((&output[..], order.bytes()), (&b"a"[..], 5));
        order.settle(first, b"b", output);
        assert_eq!(output, b"abcdefg");
        assert_eq!((order.count(), order.bytes(), order.outstanding()), (0, 0, 0));
        reply_locally(order, output, b"h");
        assert_eq!(output, b"abcdefgh");
    }

    #[test]
    fn output_is_delayed_briefly_for_outstanding_replies() {
        let order = &mut ReplyOrder::default();
        let output = &mut Vec::new();
        assert!(!order.delays(1, false, 0), "no reply is outstanding");
        let first = order.reserve(false);
        assert!(order.delays(1, false, 0));
        order.reserve(false);
        order.settle(first, b"a", output);
        assert!(!order.delays(1, false, 1), "the second reply was not outstanding at first");
        assert!(order.delays(1, false, 2) && order.delays(1, false, 400));
        assert!(!order.delays(1, false, 1000), "the delay has expired");
        // The rest of a pipeline waits for the second reply.
        assert!(order.delays(1, true, 2000));
        assert!(!order.delays(20_000, true, 2001), "there is enough output for a send");
    }
}
