//! `tls-auth-clients-user`: a client is logged in as the user that its certificate names.

use std::sync::Arc;

use ringfort_tls::Certificate;

use super::{Context, Denied, Refusal, Sender};
use crate::connection::Connection;
use crate::role::Role;
use crate::server::Server;

/// Where a certificate names its user.
#[derive(Clone, Copy, Debug)]
pub enum UserField {
    CommonName,
    /// The first of its URIs that is an enabled user's name.
    Uri,
}

impl<R: Role> Server<R> {
    /// Without such a user the client stays what any new one is.
    pub(crate) fn log_in_by(&mut self, certificate: &Certificate, connection: &mut Connection<R>) {
        let names = match self.settings.user_field {
            None => return,
            Some(UserField::CommonName) => Vec::from_iter(certificate.common_name()),
            Some(UserField::Uri) => certificate.uris(),
        };
        let mut users = names.iter().filter_map(|name| self.settings.users.named(name.as_bytes()));
        if let Some(user) = users.find(|user| user.is_enabled()) {
            connection.session.set_user(Arc::clone(user));
            connection.session.authenticated = true;
        } else if let Some(name) = names.first() {
            let (denied, context) = (Denied::Certificate, Context::TopLevel);
            let refusal = Refusal { denied, context, object: b"", user: name.as_bytes() };
            self.note_refusal(Sender::Here(connection), refusal);
        }
    }
}
