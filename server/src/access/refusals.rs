//! Records ACL denials in the statistics and in ACL LOG.

use crate::connection::state::Connection;
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::stats::acl_log::Refusal;
use crate::support::mutex::lock;

/// Identifies, for ACL LOG, the client whose permissions are being checked: by its connection or
/// its ID.
pub enum Sender<'c, R: Role> {
    Here(&'c Connection<R>),
    /// The ID of the client whose permissions are checked. If its connection is currently taken out
    /// of the worker's connection table, the holder must call [`Server::complete_acl_log_entries`]
    /// afterwards.
    Client(u64),
}

impl<R: Role> Server<R> {
    #[cold]
    pub(super) fn note_refusal(&mut self, sender: Sender<R>, refusal: Refusal) {
        self.stats_mut().denied[refusal.denied as usize] += 1;
        let (id, connection) = match sender {
            Sender::Here(connection) => (connection.id(), Some(connection)),
            Sender::Client(id) => (id, self.connections().client_in_place(id)),
        };
        let line = connection.map(|connection| connection.describe(self.now())).unwrap_or_default();
        let now_ms = self.now().wall_ms;
        let entries_max = self.settings().acl_log_max;
        lock(&self.shared().refusals).add(&refusal, id, &line, now_ms, entries_max);
    }

    /// Fills in the client description of ACL LOG entries recorded while this connection was
    /// unavailable; see [`Sender::Client`].
    #[cold]
    pub fn complete_acl_log_entries(&self, connection: &Connection<R>) {
        let line = connection.describe(self.now());
        lock(&self.shared().refusals).describe_client(connection.id(), &line);
    }
}
