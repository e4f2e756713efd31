//! A redis-server and a Ringfort node with the same CA file, and their verdicts on a peer.

use std::cell::RefCell;
use std::net::{Ipv4Addr, TcpListener};

use ringfort_tls::{ClientAuth, HandshakeProgress, PeerKind, TlsContext, TlsOptions};

use super::hierarchy::{Issued, Spec};
use crate::common::node::DEADLINE;
use crate::common::tls::{CertificateDirectory, answers};
use crate::common::{Client, Node, Reply, Start, eventually};

pub const VERSIONS: [&str; 2] = ["TLSv1.2", "TLSv1.3"];

/// The role of the TLS peer whose certificate the server verifies: a client that connects to it, or
/// a primary that it replicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Client,
    Primary,
}

pub struct Comparison {
    redis: Verifier,
    pub ours: Verifier,
    pub directory: CertificateDirectory,
    issued: Issued,
}

pub struct Verifier {
    pub node: Node,
    /// A connection for configuring the server. It is opened before the CA file changes, after
    /// which the test's own certificate is not trusted.
    admin: RefCell<Client>,
}

impl Comparison {
    pub fn start() -> Comparison {
        let directory = CertificateDirectory::create();
        let ours = Start::ringfort(1).option("--tls-auto-reload-interval", "0");
        let [redis, ours] = [Start::redis(), ours].map(|it| {
            let node = it.with_tls(&directory).option("--loglevel", "verbose").node();
            let verifier = Verifier { admin: RefCell::new(node.connect()), node };
            verifier.run(&["CONFIG", "SET", "tls-session-caching", "no"]);
            verifier
        });
        Comparison { redis, ours, directory, issued: Issued::default() }
    }

    pub fn install(&mut self, hierarchy: &[Spec]) {
        self.issued.write(&self.directory, hierarchy);
        self.configure("tls-ca-cert-file", &self.directory.path("trusted.crt"));
    }

    pub fn configure(&self, name: &str, value: &str) {
        for verifier in [&self.redis, &self.ours] {
            verifier.run(&["CONFIG", "SET", name, value]);
        }
    }

    /// Whether Redis and Ringfort, in that order, accept the installed peer certificate when the
    /// peer acts as `side` and uses the TLS protocol `version`.
    pub fn verdicts(&self, side: Side, version: &str) -> [bool; 2] {
        self.verdicts_on(&self.peer(version), side)
    }

    /// Returns a peer that presents the installed certificate and uses the TLS protocol `version`.
    pub fn peer(&self, version: &str) -> TlsContext {
        let peer = TlsContext::load(TlsOptions {
            protocols: version.to_owned(),
            client_auth: ClientAuth::NotAsked,
            session_lifetime_s: 0,
            ..self.directory.options("peer")
        });
        peer.unwrap()
    }

    /// Whether Redis and Ringfort, in that order, accept `peer` when it acts as `side`.
    pub fn verdicts_on(&self, peer: &TlsContext, side: Side) -> [bool; 2] {
        [&self.redis, &self.ours].map(|verifier| match side {
            Side::Client => answers(Client::connect(verifier.node.address()).with_tls(peer)),
            Side::Primary => verifier.accepts_primary(peer),
        })
    }

    /// Waits until Ringfort logs why it rejected a TLS certificate, after byte `offset` of its log,
    /// and returns that line.
    pub fn reason_after(&self, offset: usize) -> String {
        eventually("the rejection is logged", || {
            let log = self.ours.node.log();
            let mut lines = log[offset..].split_inclusive('\n').filter(|it| it.ends_with('\n'));
            lines
                .find(|it| it.contains("TLS with") && it.contains("certificate"))
                .map(str::to_owned)
        })
    }
}

impl Verifier {
    fn run(&self, command: &[&str]) {
        assert_eq!(self.admin.borrow_mut().call(command), Reply::ok(), "{command:?}");
    }

    /// Whether the server, as a replica, accepts the TLS certificate of a primary that uses `peer`.
    /// A replica finishes the handshake only after it has verified the primary.
    fn accepts_primary(&self, peer: &TlsContext) -> bool {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        self.run(&["REPLICAOF", "127.0.0.1", &listener.local_addr().unwrap().port().to_string()]);
        let (mut socket, _) = eventually("the replica connects", || listener.accept().ok());
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        socket.set_nodelay(true).unwrap();
        let progress = peer.accept(PeerKind::Clients).unwrap().advance(&mut socket);
        assert!(!matches!(progress, Ok(HandshakeProgress::WantsRead)), "the handshake has stalled");
        if progress.is_err() && !self.node.is_redis() {
            // Leaving the primary now could discard the reason before it is logged.
            let failure = format!("{} failed", listener.local_addr().unwrap());
            eventually("the failure is logged", || {
                self.node.log().contains(&failure).then_some(())
            });
        }
        self.run(&["REPLICAOF", "NO", "ONE"]);
        progress.is_ok()
    }
}
