//! Directives for worker threads. All of them are specific to Ringfort.

use crate::directive::*;
use crate::setting::{IoBackend, PipelineOrder};

directives! {
    /// The number of workers and the behaviour of their event loops.
    pub struct Threading in threading {
        /// Ringfort only. The number of worker threads. 0 selects three quarters of the CPUs, or
        /// one worker on fewer than four CPUs.
        workers: u32 = "workers" / "shards", number(0, 1024), IMMUTABLE, "0";
        /// Ringfort only. `io_uring`, `epoll`, or `auto` to use epoll only where io_uring is
        /// unavailable.
        io_backend: IoBackend = "io-backend", ValueSyntax::Own, IMMUTABLE, "auto";
        /// Ringfort only. How long an idle worker polls for work before it sleeps, in microseconds.
        io_spin_us: u32 = "io-spin-us", number(0, 1_000_000), 0, "50";
        /// Ringfort only. A command that is expected to take more microseconds than this runs
        /// [on a background thread](long-commands.md). -1 turns that off.
        long_command_threshold_us: i64 = "long-command-threshold", number(-1, INT_MAX), 0, "1000";
        /// Ringfort only. Move clients between workers [according to the
        /// load](operations.md#workers).
        connection_balancing: bool = "connection-balancing", ValueSyntax::Own, 0, "yes";
        /// Ringfort only. Deprecated and ignored: a connection's commands always take effect in the
        /// order they were sent.
        pipeline_order: PipelineOrder = "pipeline-order", ValueSyntax::Own, 0, "strict";
    }
}
