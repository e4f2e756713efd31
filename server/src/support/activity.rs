//! Counts the recently active connections, in windows of half a millisecond, to decide whether to
//! spin.
//!
//! With only a few, each waits for its reply before sending more, so a worker that sleeps in
//! between adds latency and spinning pays off. With many, requests accumulate while the worker
//! sleeps, which is cheaper than spinning and does no harm. Nor does spinning pay off between long
//! transfers, next to which a wake-up is short, or for a client that sends without waiting for its
//! replies, as those do that share one connection among many callers.
//!
//! The windows also identify a **bulk sender** on a worker whose other clients send small requests.
//! Those would wait while the kernel copies all of the bulk sender's data, so it is read in steps.

/// The state that [`Activity`] keeps for each connection.
#[derive(Debug, Default)]
pub struct ConnectionActivity {
    /// The window in which the connection was last counted.
    window: u32,
    /// The step in which it last had input.
    step: u16,
    /// The last window in which it has filled receive buffers, and how many.
    bulk_window: u32,
    full_buffers: u8,
}

#[derive(Debug, Default)]
pub struct Activity {
    /// The sequence number of the current time window for counting active connections. Each
    /// connection remembers the window in which it was last counted.
    window: u32,
    started_us: u64,
    /// The number of active connections in the current window. `last` is that of the previous one.
    counted: u32,
    last: u32,
    /// The last window with input from a connection that has not filled a buffer recently.
    small_window: u32,
    /// The number of sends in this event loop iteration.
    sends: u32,
    /// Counts the iterations, and the waits between them.
    step: u16,
}

impl Activity {
    const WINDOW_US: u64 = 500;
    const FEW: u32 = 4;
    /// The number of windows that count as recent: at least 100 ms.
    const RECENT: u32 = 200;
    /// A connection that fills this many buffers of this size in one window sends in bulk.
    const BULK_BUFFERS: u8 = 8;
    const BUFFER_BYTES: usize = 8 << 10;

    /// Called at the start of each event loop iteration.
    pub fn tick(&mut self, now_us: u64) {
        self.sends = 0;
        self.step = self.step.wrapping_add(1);
        if now_us - self.started_us >= Self::WINDOW_US {
            self.started_us = now_us;
            self.window = self.window.wrapping_add(1);
            self.last = std::mem::take(&mut self.counted);
        }
    }

    /// Records that a connection has received `bytes`. Returns whether it should be read in steps.
    #[inline]
    pub fn note_received(&mut self, connection: &mut ConnectionActivity, bytes: usize) -> bool {
        let is_in_the_way = bytes >= Self::BUFFER_BYTES && self.note_full_buffer(connection, bytes);
        // A reply is sent when the next iteration's input is collected, so this input precedes it.
        if std::mem::replace(&mut connection.step, self.step) == self.step.wrapping_sub(1) {
            self.rule_out_spinning();
        }
        if connection.window != self.window {
            connection.window = self.window;
            self.counted += 1;
            if !self.is_recent(connection.bulk_window) {
                self.small_window = self.window;
            }
        }
        is_in_the_way
    }

    #[cold]
    fn note_full_buffer(&mut self, connection: &mut ConnectionActivity, bytes: usize) -> bool {
        self.note_transfer(bytes);
        let last_window = std::mem::replace(&mut connection.bulk_window, self.window);
        // A sender that is read in steps fills fewer buffers per window if its commands are slow.
        let stays_bulk =
            connection.full_buffers >= Self::BULK_BUFFERS && self.is_recent(last_window);
        if last_window != self.window && !stays_bulk {
            connection.full_buffers = 0;
        }
        connection.full_buffers = connection.full_buffers.saturating_add(1);
        connection.full_buffers >= Self::BULK_BUFFERS && self.is_recent(self.small_window)
    }

    fn is_recent(&self, window: u32) -> bool {
        self.window.wrapping_sub(window) < Self::RECENT
    }

    /// Records a send. The receivers of a fan-out count as active, although they send nothing.
    #[inline]
    pub fn note_sent(&mut self, bytes: usize) {
        self.sends += 1;
        self.counted = self.counted.max(self.sends);
        self.note_transfer(bytes);
    }

    /// Records that a connection has received or is sent `bytes` at once.
    #[inline]
    fn note_transfer(&mut self, bytes: usize) {
        const LONG_BYTES: usize = 16 << 10;
        if bytes >= LONG_BYTES {
            self.rule_out_spinning();
        }
    }

    #[inline]
    fn rule_out_spinning(&mut self) {
        self.counted = self.counted.max(Self::FEW + 1);
    }

    /// Records that the worker has run out of work.
    #[inline]
    pub fn note_idle(&mut self) {
        self.step = self.step.wrapping_add(1);
    }

    /// Returns whether only a few connections were active in the current and the previous time
    /// window, so that spinning before sleeping pays off.
    #[inline]
    pub fn is_low(&self) -> bool {
        self.last.max(self.counted) <= Self::FEW
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bulk_sender_is_read_in_steps_only_while_small_requests_arrive() {
        let mut activity = Activity::default();
        let [mut first, mut second, mut small] = [(); 3].map(|()| ConnectionActivity::default());
        let mut now_us = 0;
        // Returns the number of windows in which the bulk senders were read in steps.
        let mut run = |windows: u32, buffers: u8, has_small: bool| {
            let each = |_: &u32| {
                now_us += Activity::WINDOW_US;
                activity.tick(now_us);
                assert!(!has_small || !activity.note_received(&mut small, 30));
                let mut is_in_steps = false;
                for bulk in [&mut first, &mut second] {
                    activity.note_received(bulk, 100);
                    (0..buffers).for_each(|_| is_in_steps |= activity.note_received(bulk, 8 << 10));
                }
                is_in_steps
            };
            (0..windows).filter(each).count()
        };
        assert_eq!(run(1000, 7, true), 0);
        run(Activity::RECENT, 8, false);
        assert_eq!(run(1000, 8, false), 0);
        assert_eq!(run(1000, 8, true), 1000);
        // Regression: being read in steps slows a sender down, which must not end that.
        assert_eq!(run(1000, 1, true), 1000);
        assert_eq!(run(1000, 8, false), Activity::RECENT as usize - 1);
        run(Activity::RECENT, 0, true);
        assert_eq!(run(1000, 7, true), 0);
    }

    #[test]
    fn a_client_that_does_not_wait_for_its_replies_is_not_low_activity() {
        for waits in [true, false] {
            let (mut activity, mut connection) =
                (Activity::default(), ConnectionActivity::default());
            for now_us in 0..10 {
                if waits {
                    activity.note_idle();
                }
                activity.tick(now_us);
                activity.note_received(&mut connection, 100);
            }
            assert_eq!(activity.is_low(), waits);
        }
    }

    #[test]
    fn a_fan_out_is_not_low_activity() {
        for (receivers, is_low) in [(Activity::FEW, true), (Activity::FEW + 1, false)] {
            let mut activity = Activity::default();
            for now_us in 0..10 {
                activity.tick(now_us);
                (0..receivers).for_each(|_| activity.note_sent(100));
            }
            assert_eq!(activity.is_low(), is_low, "{receivers} receivers");
        }
    }
}
