//! Access control directives.

use crate::directive::*;
use crate::setting::{AclPubsubDefault, Allowed, Secret, Text};

directives! {
    /// The directives for passwords, protected mode, users and dangerous commands.
    pub struct Access in access {
        /// If no password is set, accept only local clients.
        protected_mode: bool = "protected-mode", ValueSyntax::Own, 0, "yes";
        /// The password of the default user.
        requirepass: Secret = "requirepass", OPTIONAL_TEXT, SENSITIVE, "";
        /// A file that defines the [users](access.md), instead of `user` lines.
        aclfile: Text = "aclfile", TEXT, IMMUTABLE, "";
        /// With `allchannels`, new users may access all channels, as in Redis 6.
        acl_pubsub_default: AclPubsubDefault = "acl-pubsub-default", ValueSyntax::Own, 0, "resetchannels";
        acllog_max_len: i64 = "acllog-max-len", number(0, LONG_MAX), 0, "128";
        enable_protected_configs: Allowed = "enable-protected-configs", ValueSyntax::Own, IMMUTABLE, "no";
        enable_debug_command: Allowed = "enable-debug-command", ValueSyntax::Own, IMMUTABLE, "no";
        enable_module_command: Allowed = "enable-module-command", ValueSyntax::Own, IMMUTABLE | INERT, "no";
    }
}
