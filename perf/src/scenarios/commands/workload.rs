//! One row of the workload table: the data, the request, and how the connections send it.

use super::deployment::Deployment;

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
    /// The size that the last reply of each batch must have: an integer's value, or the length of a
    /// string, array or map. It is scaled like a number in a template.
    pub reply_size: Option<&'static str>,
    /// Whether the connections that send requests must also receive invalidation messages.
    pub expects_invalidations: bool,
    /// A template of the commands that each connection sends first, such as AUTH. They are not
    /// measured.
    pub greeting: &'static str,
    /// The configuration of the server.
    pub deployment: Deployment,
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
    /// This many more connections repeat the blocking command. Each request unblocks all of them.
    Readers(usize, &'static str),
}

impl Pattern {
    /// The number of subscribers, consumers or readers, and the template of their command.
    pub fn listeners(self) -> (usize, &'static str) {
        match self {
            Pattern::Subscribers(count, command)
            | Pattern::Consumers(count, command)
            | Pattern::Readers(count, command) => (count, command),
            Pattern::ClosedLoop | Pattern::Reconnect => (0, ""),
        }
    }

    /// The number of replies that one request causes on other connections.
    pub fn deliveries(self) -> u64 {
        match self {
            Pattern::Subscribers(count, _) | Pattern::Readers(count, _) => count as u64,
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
        reply_size: None,
        expects_invalidations: false,
        greeting: "",
        deployment: Deployment::Standalone,
    }
}

impl Workload {
    pub const fn unpipelined(self) -> Workload {
        Workload { pipeline: 1, ..self }
    }

    /// One request at a time, for requests so slow that a full batch could outlast the measurement.
    pub const fn serial(self) -> Workload {
        self.senders(1)
    }

    /// Sends the requests on `connections` connections, without pipelining.
    pub const fn senders(self, connections: usize) -> Workload {
        Workload { connections, ..self.unpipelined() }
    }

    /// Sets [`Workload::reply_size`].
    pub const fn returns(self, size: &'static str) -> Workload {
        Workload { reply_size: Some(size), ..self }
    }

    /// Sets [`Workload::expects_invalidations`].
    pub const fn invalidations(self) -> Workload {
        Workload { expects_invalidations: true, ..self }
    }

    /// Sets [`Workload::greeting`].
    pub const fn greeting(self, greeting: &'static str) -> Workload {
        Workload { greeting, ..self }
    }

    /// Sets [`Workload::deployment`].
    pub const fn on(self, deployment: Deployment) -> Workload {
        Workload { deployment, ..self }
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

    /// Adds `count` blocked clients, of which each request unblocks one.
    pub const fn consumers(self, count: usize, command: &'static str) -> Workload {
        Workload { pattern: Pattern::Consumers(count, command), ..self }
    }

    /// Adds `count` blocked clients, all of which each request unblocks.
    pub const fn readers(self, count: usize, command: &'static str) -> Workload {
        Workload { pattern: Pattern::Readers(count, command), ..self }
    }
}
