//! One row of the workload table: the data, the request, and how the connections send it.

pub const CONNECTIONS: usize = 20;
pub const PIPELINE: usize = 16;

#[derive(Clone, Copy)]
pub struct Workload {
    /// Unique, and without commas, because `--only` splits at them.
    pub name: &'static str,
    /// A template of the commands that create the data.
    pub setup: &'static str,
    /// A template of one request. It may have several commands, and leaves the data at its size.
    pub request: &'static str,
    pub connections: usize,
    pub pipeline: usize,
    pub pattern: Pattern,
    /// Whether null replies and empty arrays are expected. Otherwise they indicate missing data.
    pub allows_null: bool,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Pattern {
    /// Each connection sends its next batch when the previous one is answered.
    ClosedLoop,
    /// Each batch is sent on a new connection.
    Reconnect,
    /// This many more connections send the command once. Each receives one message per request.
    Subscribers(usize, &'static str),
    /// This many more connections repeat the blocking command. Each request unblocks one of them.
    Consumers(usize, &'static str),
}

impl Pattern {
    /// The number of subscribers or consumers, and the template of their command.
    pub fn listeners(self) -> (usize, &'static str) {
        match self {
            Pattern::Subscribers(count, command) | Pattern::Consumers(count, command) => {
                (count, command)
            }
            Pattern::ClosedLoop | Pattern::Reconnect => (0, ""),
        }
    }

    /// The number of replies that one request causes on other connections.
    pub fn deliveries(self) -> u64 {
        match self {
            Pattern::Subscribers(count, _) => count as u64,
            Pattern::Consumers(..) => 1,
            Pattern::ClosedLoop | Pattern::Reconnect => 0,
        }
    }
}

pub const fn row(name: &'static str, setup: &'static str, request: &'static str) -> Workload {
    Workload {
        name,
        setup,
        request,
        connections: CONNECTIONS,
        pipeline: PIPELINE,
        pattern: Pattern::ClosedLoop,
        allows_null: false,
    }
}

impl Workload {
    pub const fn unpipelined(self) -> Workload {
        Workload { pipeline: 1, ..self }
    }

    /// One request at a time, for requests so slow that a full batch could outlast the measurement.
    pub const fn serial(self) -> Workload {
        Workload { connections: 1, ..self.unpipelined() }
    }

    pub const fn nulls(self) -> Workload {
        Workload { allows_null: true, ..self }
    }

    pub const fn reconnecting(self) -> Workload {
        Workload { pattern: Pattern::Reconnect, ..self.unpipelined() }
    }

    pub const fn subscribers(self, count: usize, command: &'static str) -> Workload {
        Workload { pattern: Pattern::Subscribers(count, command), ..self }
    }

    /// Adds one consumer per producer, so that nearly every request finds a blocked client.
    pub const fn consumers(self, command: &'static str) -> Workload {
        Workload { pattern: Pattern::Consumers(self.connections, command), ..self.unpipelined() }
    }
}
