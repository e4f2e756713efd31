//! `tls-auth-clients-user`: authenticates a client as the user named in its certificate.

use std::sync::Arc;

use ringfort_tls::Certificate;

use super::{Context, Denied, Refusal, Sender};
use crate::connection::Connection;
use crate::role::Role;
use crate::server::Server;

/// The field of a TLS client certificate that holds the ACL user name.
#[derive(Clone, Copy, Debug)]
pub enum UserField {
    CommonName,
    /// The user name is the first URI in the client's certificate that names an enabled user.
    Uri,
}

impl<R: Role> Server<R> {
    /// Authenticates a connection as the enabled ACL user named in its TLS certificate. If there is
    /// none, the connection keeps the default user and the failure goes to ACL LOG. Does nothing
    /// unless `tls-auth-clients-user` is set.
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
