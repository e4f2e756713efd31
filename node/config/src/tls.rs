//! Derives the ports and the TLS context from the TLS directives.

use std::path::PathBuf;

use ringfort_server::listeners::Listen;
use ringfort_tls::{ClientAuth, Identity, LoadError, TlsContext, TlsOptions};

use super::{Config, Secret, Text, TlsAuthClients};

impl Config {
    /// Returns the configured TLS port if `is_tls`, and otherwise the plain TCP port. 0 means that
    /// it is disabled.
    pub fn port(&self, is_tls: bool) -> u16 {
        if is_tls { self.tls.tls_port } else { self.network.port }
    }

    /// Returns the configured TLS port if `is_tls` and otherwise the plain one, or the other port
    /// if that one is disabled (0).
    pub fn port_or_other(&self, is_tls: bool) -> u16 {
        match self.port(is_tls) {
            0 => self.port(!is_tls),
            port => port,
        }
    }

    pub fn listen_for_tls(&self) -> Listen {
        Listen { port: self.tls.tls_port, ..self.network.listen() }
    }

    /// Builds the TLS context from the `tls-` directives, reading the certificate and key files
    /// with blocking I/O. Returns `None` if no directive enables TLS.
    pub fn load_tls(&self) -> Result<Option<TlsContext>, LoadError> {
        let tls = &self.tls;
        let connects = tls.tls_replication || tls.tls_cluster;
        if tls.tls_port == 0 && !connects {
            return Ok(None);
        }
        let options = self.tls_options()?;
        let has_authorities =
            options.authorities_file.is_some() || options.authorities_directory.is_some();
        if !has_authorities && (connects || options.client_auth != ClientAuth::NotAsked) {
            let text = "tls-cluster, tls-replication and tls-auth-clients need tls-ca-cert-file or tls-ca-cert-dir";
            return Err(LoadError(text.to_owned()));
        }
        TlsContext::load(options).map(Some)
    }

    fn tls_options(&self) -> Result<TlsOptions, LoadError> {
        let tls = &self.tls;
        let identity = |certificate, key, pass_phrase: &Secret| {
            Some(Identity {
                certificate_file: self.path_of(certificate)?,
                key_file: self.path_of(key)?,
                pass_phrase: pass_phrase.as_option().map(<[u8]>::to_vec),
            })
        };
        Ok(TlsOptions {
            identity: identity(&tls.tls_cert_file, &tls.tls_key_file, &tls.tls_key_file_pass)
                .ok_or_else(|| LoadError("TLS needs tls-cert-file and tls-key-file".to_owned()))?,
            // As in Redis, the client certificate is used only once its key is set too, so the two
            // can be set separately.
            client_identity: identity(
                &tls.tls_client_cert_file,
                &tls.tls_client_key_file,
                &tls.tls_client_key_file_pass,
            ),
            authorities_file: self.path_of(&tls.tls_ca_cert_file),
            authorities_directory: self.path_of(&tls.tls_ca_cert_dir),
            client_auth: match tls.tls_auth_clients {
                TlsAuthClients::Yes => ClientAuth::Required,
                TlsAuthClients::Optional => ClientAuth::Optional,
                TlsAuthClients::No => ClientAuth::NotAsked,
            },
            protocols: tls.tls_protocols.to_string(),
            ciphers: tls.tls_ciphers.to_string(),
            ciphersuites: tls.tls_ciphersuites.to_string(),
            prefers_own_ciphers: tls.tls_prefer_server_ciphers,
            session_lifetime_s: if tls.tls_session_caching {
                tls.tls_session_cache_timeout_seconds
            } else {
                0
            },
        })
    }

    /// Resolves a file name against `dir`, as Redis does. Returns `None` if the name is empty.
    pub fn path_of(&self, name: &Text) -> Option<PathBuf> {
        (!name.is_empty()).then(|| self.persistence.dir.as_path().join(name.as_path()))
    }
}
