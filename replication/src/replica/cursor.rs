//! Tracks which bytes of the primary's stream have been applied.
//!
//! A command may *start* long before it has finished, and a transaction counts only with its EXEC.
//! The bytes of started commands wait here until they may enter the replica's log, whose end is the
//! offset that the replica acknowledges. All positions count from the start of the link.

/// One long command must not keep its memory for as long as the link lasts, so the buffer shrinks
/// to this capacity.
const CAPACITY_BYTES_MAX: usize = 4 << 20;

/// The positions of one link: how far its commands have started, and how far they are logged.
#[derive(Debug, Default)]
pub struct StreamCursor {
    /// The bytes from `logged` to `started`.
    unlogged: Vec<u8>,
    started: u64,
    /// The end of the last started command outside a transaction.
    whole: u64,
    /// The value of `whole` before the last command, to return to if that command fails.
    whole_before_last: u64,
    logged: u64,
    /// The input that is being run has a REPLCONF GETACK.
    has_getack: bool,
    /// The position that must be logged before the next acknowledgement.
    ack_at: Option<u64>,
}

impl StreamCursor {
    /// Creates the cursor of a live stream, which begins with an acknowledgement.
    pub fn acknowledging() -> StreamCursor {
        StreamCursor { ack_at: Some(0), ..StreamCursor::default() }
    }

    /// Handles a command that has run or started, and ends `end` bytes into the current input.
    #[inline]
    pub fn handle_command(&mut self, end: usize, is_in_transaction: bool) {
        self.whole_before_last = self.whole;
        if !is_in_transaction {
            self.whole = self.started + end as u64;
        }
    }

    /// Handles REPLCONF GETACK. The acknowledgement is due once the current input is logged.
    pub fn handle_getack(&mut self) {
        self.has_getack = true;
    }

    /// Handles a failure of the last command. Neither it nor its transaction is logged or
    /// acknowledged.
    pub fn handle_failure(&mut self) {
        self.whole = self.whole_before_last;
    }

    /// Handles the end of the current input, of which the commands in `bytes` have started.
    pub fn handle_started(&mut self, bytes: &[u8]) {
        self.unlogged.extend_from_slice(bytes);
        self.started += bytes.len() as u64;
        if std::mem::take(&mut self.has_getack) {
            self.ack_at = Some(self.whole);
        }
    }

    /// Passes the applied bytes to `log`, and returns whether there were any. Only the last command
    /// that has started can still be running.
    pub fn log_applied(&mut self, is_last_running: bool, log: impl FnOnce(&[u8])) -> bool {
        let applied = if is_last_running { self.whole_before_last } else { self.whole };
        let bytes = applied.saturating_sub(self.logged) as usize;
        if bytes > 0 {
            log(&self.unlogged[..bytes]);
            self.unlogged.drain(..bytes);
            self.unlogged.shrink_to(CAPACITY_BYTES_MAX);
            self.logged = applied;
        }
        bytes > 0
    }

    /// Returns whether an acknowledgement is due.
    pub fn poll_ack(&mut self) -> bool {
        self.ack_at.take_if(|at| self.logged >= *at).is_some()
    }

    /// Releases the memory of a past burst.
    pub fn shrink(&mut self) {
        const BYTES_KEPT: usize = 64 << 10;
        self.unlogged.shrink_to(BYTES_KEPT.max(2 * self.unlogged.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs an input of one-byte commands, in which `(` and `)` enclose a transaction and `?` is a
    /// GETACK.
    fn run(cursor: &mut StreamCursor, input: &str, mut is_in_transaction: bool) {
        for (at, command) in input.bytes().enumerate() {
            is_in_transaction = command == b'(' || is_in_transaction && command != b')';
            if command == b'?' {
                cursor.handle_getack();
            }
            cursor.handle_command(at + 1, is_in_transaction);
        }
        cursor.handle_started(input.as_bytes());
    }

    fn applied(cursor: &mut StreamCursor) -> String {
        let mut text = String::new();
        cursor.log_applied(false, |bytes| text = String::from_utf8_lossy(bytes).into_owned());
        text
    }

    #[test]
    fn a_transaction_is_logged_only_as_a_whole() {
        let mut cursor = StreamCursor::default();
        run(&mut cursor, "a(b", false);
        assert_eq!(applied(&mut cursor), "a");
        run(&mut cursor, "c)d", true);
        assert_eq!(applied(&mut cursor), "(bc)d");
    }

    /// Regression: commands are logged even if the next one starts before the link is idle.
    #[test]
    fn only_the_running_command_or_transaction_is_held_back() {
        for running in ["b", "(bc)"] {
            let mut cursor = StreamCursor::default();
            run(&mut cursor, "a", false);
            run(&mut cursor, running, false);
            assert!(cursor.log_applied(true, |bytes| assert_eq!(bytes, b"a")));
            assert!(!cursor.log_applied(true, |_| {}));
            assert_eq!(applied(&mut cursor), running);
        }
    }

    #[test]
    fn a_failed_command_or_transaction_is_never_logged() {
        for input in ["ab", "a(bc)"] {
            let mut cursor = StreamCursor::default();
            run(&mut cursor, input, false);
            cursor.handle_failure();
            assert_eq!(applied(&mut cursor), "a");
        }
    }

    #[test]
    fn a_getack_is_answered_once_the_commands_before_it_are_logged() {
        let mut cursor = StreamCursor::acknowledging();
        assert!(cursor.poll_ack());
        run(&mut cursor, "a?", false);
        assert!(!cursor.poll_ack());
        applied(&mut cursor);
        assert!(cursor.poll_ack() && !cursor.poll_ack());
    }
}
