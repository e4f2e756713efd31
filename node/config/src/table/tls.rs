//! TLS directives.

use crate::directive::*;
use crate::setting::{Secret, Text, TlsAuthClients, TlsUserField};

directives! {
    /// The directives for TLS ports, certificates and sessions.
    pub struct Tls in tls {
        /// The TLS port, on the addresses of `bind`. See [TLS](tls.md).
        tls_port: u16 = "tls-port", number(0, 65535), 0, "0";
        /// Also applies to all outgoing connections of a sentinel or a proxy.
        tls_replication: bool = "tls-replication", ValueSyntax::Own, 0, "no";
        /// Also applies to MIGRATE and to all outgoing connections of a proxy.
        tls_cluster: bool = "tls-cluster", ValueSyntax::Own, 0, "no";
        tls_auth_clients: TlsAuthClients = "tls-auth-clients", ValueSyntax::Own, 0, "yes";
        /// `CN` or `URI`: the client certificate field that holds the ACL user name.
        tls_auth_clients_user: TlsUserField = "tls-auth-clients-user", ValueSyntax::Own, HIDDEN, "off";
        tls_prefer_server_ciphers: bool = "tls-prefer-server-ciphers", ValueSyntax::Own, 0, "no";
        /// Allow session resumption. Only session tickets are used; there is no server-side cache.
        tls_session_caching: bool = "tls-session-caching", ValueSyntax::Own, 0, "yes";
        tls_session_cache_size: u32 = "tls-session-cache-size", number(0, INT_MAX), INERT, "20480";
        tls_session_cache_timeout_seconds: u32 = "tls-session-cache-timeout", number(0, INT_MAX), 0, "300";
        tls_cert_file: Text = "tls-cert-file", OPTIONAL_TEXT, 0, "";
        tls_key_file: Text = "tls-key-file", OPTIONAL_TEXT, 0, "";
        tls_key_file_pass: Secret = "tls-key-file-pass", OPTIONAL_TEXT, SENSITIVE, "";
        tls_client_cert_file: Text = "tls-client-cert-file", OPTIONAL_TEXT, 0, "";
        tls_client_key_file: Text = "tls-client-key-file", OPTIONAL_TEXT, 0, "";
        tls_client_key_file_pass: Secret = "tls-client-key-file-pass", OPTIONAL_TEXT, SENSITIVE, "";
        tls_dh_params_file: Text = "tls-dh-params-file", OPTIONAL_TEXT, INERT, "";
        tls_ca_cert_file: Text = "tls-ca-cert-file", OPTIONAL_TEXT, 0, "";
        tls_ca_cert_dir: Text = "tls-ca-cert-dir", OPTIONAL_TEXT, 0, "";
        /// TLSv1.2, TLSv1.3 or both.
        tls_protocols: Text = "tls-protocols", OPTIONAL_TEXT, 0, "";
        /// Selects among the ECDHE ciphers with AES-GCM or ChaCha20.
        tls_ciphers: Text = "tls-ciphers", OPTIONAL_TEXT, 0, "";
        tls_ciphersuites: Text = "tls-ciphersuites", OPTIONAL_TEXT, 0, "";
        /// Seconds between checks for changed certificate files; 0, Valkey's default, disables
        /// them.
        tls_auto_reload_interval_seconds: u32 = "tls-auto-reload-interval", number(0, INT_MAX), HIDDEN, "1";
        /// Ringfort only. The time limit for a TLS handshake, in milliseconds.
        tls_handshake_timeout_ms: u32 = "tls-handshake-timeout", number(1, INT_MAX), HIDDEN, "10000";
    }
}
