//! Helpers to run servers and tools with the certificates in a [`CertificateDirectory`].

use std::io::{Read, Write};
use std::process::{Command, Stdio};

pub use ringfort_tls::testing::{AUTHORITY, CertificateDirectory, CertificateSpec, EXPIRED, USUAL};

use super::node::{Node, Process, Start};
use super::{Client, Reply};

/// Configures the server to present the certificate `name` and trust `ca`. Does not open a TLS
/// port.
pub fn showing(start: Start, directory: &CertificateDirectory, name: &str) -> Start {
    start
        .option("--tls-cert-file", &directory.path(&format!("{name}.crt")))
        .option("--tls-key-file", &directory.path(&format!("{name}.key")))
        .option("--tls-ca-cert-file", &directory.path("ca.crt"))
}

pub fn connect_as(node: &Node, directory: &CertificateDirectory, name: &str) -> Client {
    Client::connect(node.address()).with_tls(&directory.context(name))
}

pub fn answers(mut client: Client) -> bool {
    client.try_call(&["ECHO", "hello"]).is_ok_and(|reply| reply == Reply::bulk("hello"))
}

/// Returns TLS options for redis-cli and redis-benchmark, with the client certificate `name` unless
/// it is empty.
pub fn tool_options(directory: &CertificateDirectory, name: &str) -> Vec<String> {
    let mut options = vec!["--tls".to_owned(), "--cacert".to_owned(), directory.path("ca.crt")];
    for (option, ending) in
        [("--cert", "crt"), ("--key", "key")].iter().filter(|_| !name.is_empty())
    {
        options.extend([option.to_string(), directory.path(&format!("{name}.{ending}"))]);
    }
    options
}

/// Runs `program`, whose arguments the closure `arguments` adds, to completion. Returns its
/// standard output and standard error, and ignores its exit status.
pub fn printed_by(program: &str, arguments: impl FnOnce(&mut Command) -> &mut Command) -> String {
    let mut command = Command::new(program);
    arguments(&mut command);
    let mut process = Process::spawn(command);
    process.wait();
    process.log()
}

/// Sends ACL WHOAMI through `openssl s_client`, with the `client` certificate and the extra
/// command-line `options`. Returns the tool's standard output.
pub fn s_client(node: &Node, directory: &CertificateDirectory, options: &str) -> String {
    let words = format!(
        "s_client -connect {} -CAfile ca.crt -cert client.crt -key client.key -ign_eof {options}",
        node.address()
    );
    let mut command = Command::new("openssl");
    command.args(words.split_whitespace()).current_dir(directory.path(""));
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    // The connection may already have been rejected.
    let _ = child.stdin.take().unwrap().write_all(b"ACL WHOAMI\r\nQUIT\r\n");
    let mut printed = String::new();
    child.stdout.take().unwrap().read_to_string(&mut printed).unwrap();
    child.wait().unwrap();
    printed
}
