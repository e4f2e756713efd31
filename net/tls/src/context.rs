//! Loads the TLS options and their files into a context, which starts handshakes. A context is
//! immutable: reloading certificates creates a new one, and existing connections keep their keys.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::{Resumption, UnbufferedClientConnection};
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, UnbufferedServerConnection};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};

use crate::certificate::{Certificate, Expiry};
use crate::error::TlsError;
use crate::files::{self, FileStamps, LoadError};
use crate::handshake::{Handshake, Side};
use crate::p521::P521;
use crate::tickets::Tickets;
use crate::trust::{ClientVerifier, Store, Trust};
use crate::{cipher_list, private_key, sni};

/// The TLS settings, which correspond to Redis's `tls-` directives.
#[derive(Clone, Default)]
pub struct TlsOptions {
    pub identity: Identity,
    /// The certificate and key for outgoing TLS connections. `None` uses the server's `identity`.
    pub client_identity: Option<Identity>,
    pub authorities_file: Option<PathBuf>,
    pub authorities_directory: Option<PathBuf>,
    pub client_auth: ClientAuth,
    /// The allowed protocol versions. This list, `ciphers` and `ciphersuites` use OpenSSL's syntax,
    /// and an empty list allows all.
    pub protocols: String,
    pub ciphers: String,
    pub ciphersuites: String,
    pub prefers_own_ciphers: bool,
    /// For how many seconds a client may resume its session. 0 disables resumption.
    pub session_lifetime_s: u32,
}

#[derive(Clone, Default)]
pub struct Identity {
    /// The file with this node's TLS certificate, followed by its intermediate CAs. A file with
    /// only the certificate is completed from the CA certificates.
    pub certificate_file: PathBuf,
    pub key_file: PathBuf,
    pub pass_phrase: Option<Vec<u8>>,
}

/// Whether clients must present a certificate. A certificate that is presented must be valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    #[default]
    Required,
    Optional,
    NotAsked,
}

/// Whether the TLS peers that connect to a port are clients or cluster bus nodes, which decides
/// whether they need a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerKind {
    Clients,
    /// The TLS peers are nodes on the cluster bus. The bus has no passwords, so they must always
    /// present a certificate.
    Nodes,
}

pub struct TlsContext {
    pub options: TlsOptions,
    /// The metadata of the TLS certificate and key files from just before they were read, for
    /// detecting changes.
    pub stamps: FileStamps,
    pub expiries: Expiries,
    /// Whether CA certificates are configured, but none is a trust anchor at which a chain can end.
    pub lacks_anchor: bool,
    pub(crate) for_clients: Arc<ServerConfig>,
    for_nodes: Arc<ServerConfig>,
    pub(crate) outgoing: Arc<ClientConfig>,
}

#[derive(Clone, Debug, Default)]
pub struct Expiries {
    pub server: Option<Expiry>,
    pub client: Option<Expiry>,
    /// The expiry of the CA certificate that expires first, if there is one.
    pub authority: Option<Expiry>,
}

impl TlsOptions {
    /// Reads the current metadata of all configured TLS files, for detecting changes. Blocks on the
    /// file system.
    pub fn stamps(&self) -> FileStamps {
        let identities = std::iter::once(&self.identity).chain(&self.client_identity);
        let files =
            identities.flat_map(|identity| [&identity.certificate_file, &identity.key_file]);
        FileStamps::of(files.chain(&self.authorities_file), self.authorities_directory.as_deref())
    }

    fn authorities(&self) -> Result<Vec<Certificate>, LoadError> {
        let failed = |path, why| LoadError::at("CA certificates", path, why);
        let mut found = Vec::new();
        if let Some(file) = &self.authorities_file {
            found = files::certificates_in_file(file).map_err(|why| failed(file, why))?;
        }
        if let Some(directory) = &self.authorities_directory {
            let mut more = files::certificates_in_directory(directory)
                .map_err(|why| failed(directory, why))?;
            // OpenSSL searches the directory only for subjects that the file lacks.
            more.retain(|certificate| {
                found.iter().all(|in_file| in_file.subject != certificate.subject)
            });
            found.extend(more);
            if found.is_empty() {
                let why = "the directory has no certificate with a hashed name; run 'openssl rehash' on it";
                return Err(failed(directory, why.to_owned()));
            }
        }
        Ok(found)
    }
}

impl TlsContext {
    /// Reads the certificates and keys, and builds a context. Blocks on the file system.
    pub fn load(options: TlsOptions) -> Result<TlsContext, LoadError> {
        let stamps = options.stamps();
        let authorities = options.authorities()?;
        let authority = authorities.iter().map(Certificate::expiry).min();
        let store = Store::new(authorities);
        let (identity, server) = options.identity.load(&store)?;
        let of_client =
            options.client_identity.as_ref().map(|identity| identity.load(&store)).transpose()?;
        let (client_identity, client) = of_client.unzip();

        let lacks_anchor = store.lacks_anchor();
        let common = CommonConfig::new(&options, store).map_err(LoadError)?;
        let mut for_clients = common.server(&identity, options.client_auth);
        if options.session_lifetime_s > 0 {
            let tickets = Tickets::new(options.session_lifetime_s);
            for_clients.ticketer = Arc::new(tickets.map_err(|error| LoadError(error.to_string()))?);
            for_clients.send_tls13_tickets = 1;
        }
        Ok(TlsContext {
            for_clients: Arc::new(for_clients),
            for_nodes: Arc::new(common.server(&identity, ClientAuth::Required)),
            outgoing: Arc::new(common.client(Some(client_identity.unwrap_or(identity)))),
            expiries: Expiries { server: Some(server), client, authority },
            lacks_anchor,
            stamps,
            options,
        })
    }

    /// Starts the server side of a handshake, for an accepted connection.
    pub fn accept(&self, callers: PeerKind) -> Result<Handshake, TlsError> {
        let config = match callers {
            PeerKind::Clients => &self.for_clients,
            PeerKind::Nodes => &self.for_nodes,
        };
        Ok(Handshake::new(Side::Server(UnbufferedServerConnection::new(Arc::clone(config))?)))
    }

    /// Starts the client side of a handshake with `host`. A DNS name is sent as SNI, which load
    /// balancers need.
    pub fn connect(&self, host: &str) -> Result<Handshake, TlsError> {
        connect(&self.outgoing, host)
    }
}

/// A context for a program that only connects, and so may have no certificate of its own.
pub struct ClientContext(Arc<ClientConfig>);

impl ClientContext {
    /// Reads the trusted CA certificates, and the client certificate if there is one.
    pub fn load(
        authorities_file: PathBuf,
        identity: Option<&Identity>,
    ) -> Result<ClientContext, LoadError> {
        let options = TlsOptions { authorities_file: Some(authorities_file), ..Default::default() };
        let store = Store::new(options.authorities()?);
        let identity =
            identity.map(|identity| identity.load(&store)).transpose()?.map(|(key, _)| key);
        let common = CommonConfig::new(&options, store).map_err(LoadError)?;
        Ok(ClientContext(Arc::new(common.client(identity))))
    }

    /// Starts a handshake with `host`, like [`TlsContext::connect`].
    pub fn connect(&self, host: &str) -> Result<Handshake, TlsError> {
        connect(&self.0, host)
    }
}

fn connect(config: &Arc<ClientConfig>, host: &str) -> Result<Handshake, TlsError> {
    let nameless = ServerName::from(std::net::Ipv4Addr::UNSPECIFIED);
    let name = ServerName::try_from(host.to_owned()).unwrap_or(nameless);
    let side = UnbufferedClientConnection::new(Arc::clone(config), name)?;
    Ok(Handshake::new(Side::Client(side)))
}

impl Identity {
    fn load(&self, store: &Store) -> Result<(Arc<SingleCertAndKey>, Expiry), LoadError> {
        let chain = files::certificates_in_file(&self.certificate_file)
            .map_err(|why| LoadError::at("certificate", &self.certificate_file, why))?;
        let failed = |why: &str| LoadError::at("private key", &self.key_file, why);
        let text = files::read(&self.key_file).map_err(|why| failed(&why))?;
        let key = private_key::parse(&text, self.pass_phrase.as_deref()).map_err(failed)?;
        let key = aws_lc_rs::sign::any_supported_type(&key).map_err(|_| {
            failed("unsupported key type; use RSA with 2048 to 8192 bits, ECDSA with P-256, P-384 or P-521, or Ed25519")
        })?;
        if key.public_key().is_some_and(|public| public != chain[0].key.info) {
            let certificate = self.certificate_file.display();
            return Err(failed(&format!("the key does not match the certificate {certificate}")));
        }
        let expiry = chain[0].expiry();
        let chain = match &chain[..] {
            [leaf] => store.build_chain(leaf, &[], UnixTime::now()).certificates,
            all => all.iter().collect(),
        };
        let chain = chain.into_iter().map(|certificate| certificate.der.clone()).collect();
        Ok((Arc::new(CertifiedKey::new(chain, key).into()), expiry))
    }
}

const HAS_SUITES: &str = "every version has a cipher suite";

/// The TLS settings shared by the rustls server and client configurations.
struct CommonConfig {
    provider: Arc<CryptoProvider>,
    versions: Vec<&'static SupportedProtocolVersion>,
    trust: Arc<Trust>,
    prefers_own_ciphers: bool,
}

impl CommonConfig {
    fn new(options: &TlsOptions, store: Store) -> Result<CommonConfig, String> {
        let TlsOptions { protocols, ciphers, ciphersuites, prefers_own_ciphers, .. } = options;
        let versions = cipher_list::versions(protocols)?;
        let mut cipher_suites = Vec::new();
        for version in &versions {
            cipher_suites.extend(cipher_list::suites(version, ciphers, ciphersuites)?);
        }
        // Use OpenSSL's order. rustls puts P-384 second, which stalls a Redis on OpenSSL 3.0 for
        // milliseconds.
        let kx_groups = vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1];
        let provider =
            Arc::new(CryptoProvider { cipher_suites, kx_groups, ..aws_lc_rs::default_provider() });
        let trust = Arc::new(Trust::new(store, provider.signature_verification_algorithms));
        Ok(CommonConfig { provider, versions, trust, prefers_own_ciphers: *prefers_own_ciphers })
    }

    /// Builds a rustls server configuration that presents `identity` and requests client
    /// certificates as `auth` says. Session resumption is disabled.
    fn server(&self, identity: &Arc<SingleCertAndKey>, auth: ClientAuth) -> ServerConfig {
        let mut provider = CryptoProvider::clone(&self.provider);
        provider.cipher_suites.iter_mut().for_each(|suite| *suite = sni::unmasking(*suite));
        let builder = ServerConfig::builder_with_provider(Arc::new(provider));
        let builder = builder.with_protocol_versions(&self.versions).expect(HAS_SUITES);
        let builder = if auth == ClientAuth::NotAsked {
            builder.with_no_client_auth()
        } else {
            let trust = Arc::clone(&self.trust);
            let is_required = auth == ClientAuth::Required;
            builder.with_client_cert_verifier(Arc::new(ClientVerifier { trust, is_required }))
        };
        let mut config = builder.with_cert_resolver(identity.clone());
        config.ignore_client_order = self.prefers_own_ciphers;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.enable_secret_extraction = true;
        config
    }

    fn client(&self, identity: Option<Arc<SingleCertAndKey>>) -> ClientConfig {
        // Only as a client: a rustls server would prefer this slow group to X25519.
        let mut provider = CryptoProvider::clone(&self.provider);
        provider.kx_groups.push(&P521);
        let builder = ClientConfig::builder_with_provider(Arc::new(provider));
        let builder = builder.with_protocol_versions(&self.versions).expect(HAS_SUITES);
        let builder = builder.dangerous().with_custom_certificate_verifier(self.trust.clone());
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(identity),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        config.enable_secret_extraction = true;
        config
    }
}
