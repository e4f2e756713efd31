//! TLS clients: which certificates are accepted and as which user, and that TLS connections
//! otherwise behave like plain ones.

use crate::common::client::frame;
use crate::common::replication::{config_set, number};
use crate::common::tls::*;
use crate::common::{Node, Reply, Start, eventually, transcript};

/// Connects with each client certificate in `names`; an empty name means none. Returns one string
/// each for redis-cli, redis-py and ioredis, with the outcomes (`served` or `refused`) separated by
/// spaces.
fn verdicts(node: &Node, directory: &CertificateDirectory, names: &[&str]) -> [String; 3] {
    let port = node.port().to_string();
    let cli = names.iter().map(|name| {
        let said = printed_by("redis-cli", |it| {
            it.args(tool_options(directory, name)).args(["-p", &port, "PING"])
        });
        if said == "PONG\n" { "served\n" } else { "refused\n" }
    });
    let script = |program, file: &str| {
        let file = format!("{}/{file}", env!("CARGO_MANIFEST_DIR"));
        printed_by(program, |it| it.args([&file, &port, &directory.path("")]).args(names))
    };
    [
        cli.collect(),
        script("/usr/bin/python3", "python/tls.py"),
        script("node", "javascript/tls.js"),
    ]
    .map(|lines: String| lines.trim_end().replace('\n', " "))
}

#[test]
fn client_certificates_are_checked_in_all_three_auth_modes() {
    let directory = CertificateDirectory::create();
    directory.issue("other", AUTHORITY);
    directory.issue("wrong", CertificateSpec { issuer: Some("other"), ..USUAL });
    directory.issue("expired", EXPIRED);
    let mut node = Start::ringfort(2).with_tls(&directory).node();
    for version in ["TLSv1.3", "TLSv1.2"] {
        config_set(&node, "tls-protocols", version);
        for (mode, expected) in [
            ("yes", "served refused refused refused"),
            ("optional", "served refused refused served"),
            ("no", "served served served served"),
        ] {
            config_set(&node, "tls-auth-clients", mode);
            let verdicts = verdicts(&node, &directory, &["client", "wrong", "expired", ""]);
            assert_eq!(verdicts, [expected; 3], "{version} {mode}");
        }
    }
    for reason in
        ["not issued by a trusted CA", "certificate has expired", "did not present a certificate"]
    {
        assert!(node.wait_for_log(reason));
    }
}

#[test]
fn stock_clients_refuse_a_node_whose_certificate_has_expired_and_its_log_says_so() {
    let directory = CertificateDirectory::create();
    directory.issue("node", EXPIRED);
    let mut node = Start::ringfort(1).with_tls(&directory).node();
    assert!(node.log().contains("has expired: peers will refuse it"));
    assert_eq!(verdicts(&node, &directory, &["client"]), ["refused"; 3]);
    assert!(node.wait_for_log("the peer says that our certificate has expired"));
}

#[test]
fn certificate_authenticates_an_acl_user() {
    let directory = CertificateDirectory::create();
    directory.issue(
        "alice",
        CertificateSpec { extensions: "subjectAltName = URI:urn:one, URI:urn:two", ..USUAL },
    );
    let node = Start::ringfort(2).with_tls(&directory).option("--requirepass", "secret").node();
    let mut admin = node.connect();
    let mut check = |command: &str, expected: &str| {
        assert_eq!(admin.run(command), Reply::ok());
        let user = connect_as(&node, &directory, "alice").run("ACL WHOAMI").to_string();
        assert!(user.contains(expected), "{command}: {user}");
    };
    check("AUTH secret", "NOAUTH");
    check("ACL SETUSER alice on +acl +get ~own:*", "NOAUTH");
    check("CONFIG SET tls-auth-clients-user CN", "alice");
    let mut alice = connect_as(&node, &directory, "alice");
    assert!(
        alice.run("GET own:1").is_nothing() && alice.run("GET other").error().starts_with("NOPERM")
    );
    check("CONFIG SET tls-auth-clients no", "NOAUTH");
    check("CONFIG SET tls-auth-clients optional", "alice");
    check("ACL SETUSER alice off", "NOAUTH");
    check("CONFIG SET tls-auth-clients-user URI", "NOAUTH");
    check("ACL SETUSER urn:two on +acl", "urn:two");
    check("ACL SETUSER urn:one on +acl", "urn:one");
    let refusal = admin.run("ACL LOG").members()[1].clone();
    assert_eq!(["reason", "username"].map(|it| refusal.field(it).text()), ["tls-cert", "alice"]);
    admin.run("ACL DELUSER alice");
    assert_eq!(alice.read_to_close(), b"");
}

#[test]
fn values_of_any_length_and_long_pipelines_pass() {
    let directory = CertificateDirectory::create();
    let node = Start::ringfort(2).with_tls(&directory).node();
    let mut client = node.connect();
    for length in (16_370..16_390).chain([0, 8192, (1 << 20) - 12, 5 << 20]) {
        let value: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
        assert_eq!(client.call(&[b"SET", &b"key"[..], &value]), Reply::ok());
        assert!(client.run("GET key") == Reply::bulk(&value), "{length}");
    }
    let port = node.port().to_string();
    let load = ["-p", &port, "-t", "incr", "-n", "20000", "-c", "20", "-P", "500", "-q"];
    printed_by("redis-benchmark", |it| it.args(tool_options(&directory, "client")).args(load));
    assert_eq!(client.run("GET counter:__rand_int__").number(), 20_000);
}

/// The server sends the TLS `close_notify` alert after all pending replies. Without it, the
/// client's read would fail.
#[test]
fn close_notify_follows_all_pending_replies() {
    let directory = CertificateDirectory::create();
    let mut node = Start::ringfort(2).with_tls(&directory).node();
    let [mut quits, mut ends, mut killed, mut stays] = [0; 4].map(|_| node.connect());
    quits.send(b"PING\r\nQUIT\r\n");
    assert_eq!(quits.read_to_close(), b"+PONG\r\n+OK\r\n");
    ends.send(&frame(&["ECHO", "last"]));
    ends.shutdown_write();
    assert_eq!(ends.read_to_close(), b"$4\r\nlast\r\n");
    let id = killed.run("CLIENT ID").integer();
    transcript(&mut stays, &format!("> CLIENT KILL ID {id}\n{}", Reply::Integer(1)));
    assert_eq!(killed.read_to_close(), b"");
    assert_eq!(stays.run("CONFIG SET maxclients 1"), Reply::ok());
    assert_eq!(node.connect().read_to_close(), b"-ERR max number of clients reached\r\n");
    stays.send(b"SHUTDOWN\r\n");
    assert_eq!(stays.read_to_close(), b"");
    assert!(node.wait().success());
}

#[test]
fn output_limit_applies_to_tls_clients() {
    let directory = CertificateDirectory::create();
    let node = Start::ringfort(1).with_tls(&directory).node();
    config_set(&node, "client-output-buffer-limit", "pubsub 2mb 0 0");
    let (mut slow, mut publisher) = (node.connect(), node.connect());
    slow.run("SUBSCRIBE news");
    let message = "m".repeat(200_000);
    eventually("the subscriber is disconnected", || {
        (publisher.call(&["PUBLISH", "news", &message]).integer() == 0).then_some(())
    });
    assert_eq!(number(&node, "client_output_buffer_limit_disconnections"), 1);
}

/// Regression: a server name (SNI) that is not a DNS name is ignored, as in Redis.
#[test]
fn any_server_name_is_accepted() {
    let directory = CertificateDirectory::create();
    let node = Start::ringfort(1).with_tls(&directory).node();
    for name in ["redis:6379", "[::1]:6379", "-a..b", "bücher", "10.0.0.1", "redis.example.test"] {
        // X448 is not supported, so that client has to send a second ClientHello.
        for version in ["-tls1_2", "-tls1_3", "-tls1_3 -groups X448:X25519"] {
            for (session, expected) in [("-sess_out", "New, "), ("-sess_in", "Reused, ")] {
                let options = format!("-servername {name} {version} {session} session");
                let printed = s_client(&node, &directory, &options);
                assert!(printed.contains("default\r\n+OK"), "{options}: {printed}");
                assert!(printed.contains(expected), "{options}: {printed}");
            }
        }
    }
}

#[test]
fn a_session_is_resumed_with_its_user_until_the_configuration_changes() {
    let directory = CertificateDirectory::create();
    let node =
        Start::ringfort(2).with_tls(&directory).option("--tls-auth-clients-user", "CN").node();
    node.connect().run("ACL SETUSER client on +@all");
    for version in ["-tls1_3", "-tls1_2"] {
        let is_resumed = |how: &str| {
            let printed = s_client(&node, &directory, &format!("{version} {how} session"));
            assert!(printed.contains("$6\r\nclient\r\n"), "{printed}");
            printed.contains("Reused, ")
        };
        config_set(&node, "tls-session-caching", "yes");
        assert!(!is_resumed("-sess_out") && is_resumed("-sess_in"));
        config_set(&node, "tls-ca-cert-file", &directory.path("ca.crt"));
        assert!(!is_resumed("-sess_in"));
        config_set(&node, "tls-session-caching", "no");
        assert!(!is_resumed("-sess_out") && !is_resumed("-sess_in"));
    }
}

#[test]
fn versions_and_ciphers_follow_the_configuration() {
    let directory = CertificateDirectory::create();
    let node = Start::ringfort(1).with_tls(&directory).node();
    let check = |options: &str, expected: &str| {
        let printed = s_client(&node, &directory, options);
        assert!(printed.contains(&format!("Cipher is {expected}")), "{options}: {printed}");
        assert_eq!(printed.contains("default\r\n+OK"), expected != "(NONE)");
    };
    config_set(&node, "tls-ciphersuites", "TLS_CHACHA20_POLY1305_SHA256");
    check("", "TLS_CHACHA20_POLY1305_SHA256");
    check("-ciphersuites TLS_AES_128_GCM_SHA256 -tls1_3", "(NONE)");
    config_set(&node, "tls-ciphers", "CHACHA20:ECDHE+AES128");
    check("-tls1_2 -cipher AES256", "(NONE)");
    check("-tls1_2 -cipher AES128:CHACHA20", "ECDHE-ECDSA-AES128-GCM-SHA256");
    config_set(&node, "tls-prefer-server-ciphers", "yes");
    check("-tls1_2 -cipher AES128:CHACHA20", "ECDHE-ECDSA-CHACHA20-POLY1305");
    for (only, other) in [("TLSv1.2", "-tls1_3"), ("TLSv1.3", "-tls1_2")] {
        config_set(&node, "tls-protocols", only);
        check(other, "(NONE)");
    }
}
