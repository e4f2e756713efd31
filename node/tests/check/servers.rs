//! `ringfort check redis://…`, against redis-server and against a mock of a newer server.

use std::net::TcpListener;
use std::process::Command;
use std::thread;

use crate::common::append_only::run_all;
use crate::common::check::{CheckDirectory, CheckOutput};
use crate::common::client::frame;
use crate::common::node::ringfort_binary;
use crate::common::tls::{CertificateDirectory, CertificateSpec, USUAL, showing};
use crate::common::users::logged_in;
use crate::common::{Client, Node, Start};

fn check(arguments: &[&str], environment: &[(&str, &str)]) -> CheckOutput {
    let mut command = Command::new(ringfort_binary());
    command.env_remove("REDISCLI_AUTH").envs(environment.iter().copied());
    CheckDirectory::new().run(command.arg("check").args(arguments), "")
}

/// Checks a mock server that replies to the commands in `script`, and closes the connection at any
/// other command.
fn check_mock(script: Vec<(&'static str, Vec<u8>)>) -> CheckOutput {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let mut checker = Client::over(listener.accept().unwrap().0).unwrap();
        while let Ok(command) = checker.try_read() {
            let line = command.texts().join(" ");
            let Some((_, reply)) = script.iter().find(|(it, _)| *it == line) else { return };
            checker.send(reply);
        }
    });
    check(&[&url], &[])
}

fn bulk(text: &str) -> Vec<u8> {
    format!("${}\r\n{text}\r\n", text.len()).into_bytes()
}

#[test]
fn everything_unsupported_is_named() {
    let modules = "module:name=vectorset,ver=1\r\nmodule:name=ReJSON,ver=1\r\nmodule:name=json,ver=1\r\n\
                   module:name=timeseries,ver=1\r\nmodule:name=redisgears_2,ver=1\r\nmodule:name=own,ver=1";
    let stats = "cmdstat_get:calls=9\r\ncmdstat_config|get:calls=1\r\ncmdstat_VADD:calls=2\r\n\
                 cmdstat_arset:calls=0,rejected_calls=1\r\ncmdstat_own|reload:calls=1\r\n";
    let settings = "maxmemory-policy newest-first timeout 5 hz 10 masterauth secret \
                    replica-priority 7 slave-priority 7 own.key secret dir /no/such/directory";
    let output = check_mock(vec![
        ("INFO server", bulk("redis_version:8.8.0\r\nredis_mode:standalone\r\n")),
        ("INFO modules", bulk(modules)),
        ("INFO commandstats", bulk(stats)),
        ("COMMAND INFO vadd", b"*1\r\n*3\r\n+vadd\r\n:-5\r\n*1\r\n+write\r\n".to_vec()),
        ("COMMAND INFO own|reload", b"*1\r\n*3\r\n+own\r\n:-3\r\n*1\r\n+admin\r\n".to_vec()),
        ("INFO keyspace", bulk("db3:keys=3,expires=0\r\n")),
        ("SELECT 3", b"+OK\r\n".to_vec()),
        ("SCAN 0 COUNT 500", [b"*2\r\n$1\r\n7\r\n".to_vec(), frame(&["a", "gone"])].concat()),
        ("SCAN 7 COUNT 500", [b"*2\r\n$1\r\n0\r\n".to_vec(), frame(&["b\x1b"])].concat()),
        ("TYPE a", b"+zset\r\n".to_vec()),
        ("TYPE gone", b"+none\r\n".to_vec()),
        ("TYPE b\x1b", b"+array\r\n".to_vec()),
        ("CONFIG GET *", frame(&settings.split(' ').collect::<Vec<_>>())),
        ("ACL LIST", frame(&["user default on +@all -@array", "user ann on +own.get"])),
    ]);
    output.is(
        1,
        &[
            "Redis 8.8.0, standalone",
            "vectorset (built in)",
            "Warning: The module json is Valkey's",
            "Warning: The module redisgears_2",
            "Blocker: The module own",
            "4 in use, 2 unsupported",
            "Warning: The administrative command OWN RELOAD (1 call)",
            "Blocker: The command VADD (2 calls)",
            "2 of 3 sampled: 1 array, 1 zset",
            r#"Blocker: The type array is not supported: 1 key in the sample, such as "b\x1b" in database 3"#,
            "4 differ from Ringfort's defaults",
            "timeout \"5\"",
            "masterauth (hidden)",
            "in its configuration: own.key.",
            "Blocker: The setting maxmemory-policy \"newest-first\"",
            "Blocker: The user \"ann\" cannot be loaded: Error in applying operation '+own.get'",
            "Result: 5 blockers",
        ],
    );
    output.lacks("secret");
    output.lacks("Not checked");
}

#[test]
fn search_is_supported_except_for_some_features() {
    let stats = "cmdstat_FT.SEARCH:calls=1\r\ncmdstat_FT.CURSOR|READ:calls=1\r\n\
                 cmdstat__FT.SEARCH:calls=1\r\ncmdstat_FT.ADD:calls=1";
    let info = |language: &str, kind: &str| {
        let definition = frame(&["key_type", "HASH", "default_language", language]);
        let field = frame(&["identifier", "a", "attribute", "a", "type", kind, "SORTABLE"]);
        [&b"*4\r\n+index_definition\r\n"[..], &definition, b"+attributes\r\n*1\r\n", &field]
            .concat()
    };
    let output = check_mock(vec![
        ("INFO server", bulk("redis_version:8.8.0")),
        ("INFO modules", bulk("module:name=search,ver=80800")),
        ("FT._LIST", frame(&["plain", "areas", "words"])),
        ("FT.INFO plain", info("german", "VECTOR")),
        ("FT.INFO areas", info("english", "GEOSHAPE")),
        ("FT.INFO words", info("tagalog", "TEXT")),
        ("INFO commandstats", bulk(stats)),
        ("COMMAND INFO ft.add", b"*1\r\n$-1\r\n".to_vec()),
    ]);
    let expected = [
        "indexes       \"plain\", \"areas\", \"words\"",
        "Blocker: In the index \"areas\", GEOSHAPE is not supported.",
        "Blocker: In the index \"words\", LANGUAGE tagalog is not supported.",
        "Blocker: The command FT.ADD",
        "Result: 3 blockers",
    ];
    output.is(1, &expected).lacks("The module");
}

#[test]
fn server_that_cannot_be_checked_does_not_pass() {
    let reply = |reply: Vec<u8>| check_mock(vec![("INFO server", reply)]);
    reply(bulk("redis_version:8.8.0")).is(2, &["modules: the server closed", "Result: incomplete"]);
    reply(bulk("redis_mode:sentinel")).is(2, &["this is a sentinel"]);
    reply(b"HTTP/1.1 400 Bad Request\r\n".to_vec()).is(2, &["not RESP"]);
}

#[test]
fn user_with_only_the_documented_read_commands_can_check_redis() {
    let redis = Start::redis().option("--requirepass", "secret").node();
    let mut admin = logged_in(&redis, "default");
    let reader =
        "ACL SETUSER reader on >secret %R~* +info +scan +type +select +command +config|get";
    run_all(&mut admin, &[reader, "DEBUG POPULATE 1200", "SELECT 5", "RPUSH list a"]);
    let url = |credentials: &str| format!("redis://{credentials}{}", redis.address());
    check(&[&url("reader:secret@"), "--sample", "all"], &[])
        .is(0, &["1201 of 1201 sampled: 1 list, 1200 string", "requirepass (hidden)"])
        .lacks("secret");
    check(&[&url(""), "--sample", "1"], &[("REDISCLI_AUTH", "secret")])
        .is(0, &["users         2", "Result: no blockers"])
        .lacks("1201 of");
    check(&[&url("")], &[]).is(2, &["requires a password"]);
    check(&[&url(":wrong@")], &[]).is(2, &["WRONGPASS"]);
    run_all(&mut admin, &["ACL SETUSER reader -config resetkeys"]);
    check(&[&url("reader:secret@")], &[])
        .is(2, &["Not checked: keys: TYPE: NOPERM", "Not checked: settings: CONFIG GET *: NOPERM"]);
}

#[test]
fn tls_verifies_the_server_and_presents_a_client_certificate() {
    let directory = CertificateDirectory::create();
    let elsewhere = "subjectAltName = DNS:*.localhost, IP:127.0.0.2";
    directory.issue("other", CertificateSpec { extensions: elsewhere, ..USUAL });
    let [ca, cert, key] = ["ca.crt", "client.crt", "client.key"].map(|it| directory.path(it));
    let url = |node: &Node| format!("rediss://{}", node.address());
    let system = [("SSL_CERT_FILE", ca.as_str())];

    let strict = Start::redis().with_tls(&directory).node();
    // The keys and their types need several TLS records.
    run_all(&mut strict.connect(), &["DEBUG POPULATE 600 a-key-name-that-is-long-enough-for-that"]);
    check(&[&url(&strict), "--cert", &cert, "--key", &key], &system).is(0, &["600 string"]);
    check(&[&url(&strict), "--cacert", &ca], &[]).is(2, &["use --cert and --key"]);
    check(&[&url(&strict), "--cacert", &cert], &[]).is(2, &["the TLS handshake failed"]);
    check(&[&format!("redis://{}", strict.address())], &[]).is(2, &["use rediss://"]);

    let misnamed = showing(Start::redis().with_tls(&directory), &directory, "other");
    let misnamed = misnamed.option("--tls-auth-clients", "no").node();
    check(&[&url(&misnamed), "--cacert", &ca], &[]).is(0, &["Result: no blockers"]);
    check(&[&url(&misnamed)], &system).is(2, &["not for the host 127.0.0.1"]);
    let by_name = format!("rediss://localhost:{}", misnamed.port());
    check(&[&by_name], &system).is(2, &["not for the host localhost"]);
}
