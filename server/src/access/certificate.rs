//! `tls-auth-clients-user`: authenticates a client as the user named in its certificate.

use std::sync::Arc;

use ringfort_tls::Certificate;

use super::Sender;
use crate::connection::state::Connection;
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::state::settings::UserField;
use crate::stats::acl_log::{CallSite, Denied, Refusal};

impl<R: Role> Server<R> {
    /// Authenticates a connection as the enabled ACL user named in its TLS certificate. If there is
    /// none, the connection keeps the default user and the failure goes to ACL LOG. Does nothing
    /// unless `tls-auth-clients-user` is set.
    pub(crate) fn log_in_by(&mut self, certificate: &Certificate, connection: &mut Connection<R>) {
        let names = match self.settings().user_field {
            None => return,
            Some(UserField::CommonName) => Vec::from_iter(certificate.common_name()),
            Some(UserField::Uri) => certificate.uris(),
        };
        let mut users =
            names.iter().filter_map(|name| self.settings().users.named(name.as_bytes()));
        if let Some(user) = users.find(|user| user.is_enabled()) {
            connection.session_mut().set_user(Arc::clone(user));
            connection.session_mut().authenticated = true;
        } else if let Some(name) = names.first() {
            let denied = Denied::Certificate;
            let context = CallSite::TopLevel;
            let refusal = Refusal { denied, context, object: b"", user: name.as_bytes() };
            self.note_refusal(Sender::Here(connection), refusal);
        }
    }
}
