//! Servers and tools with certificates of a [`Folder`].

use std::process::Command;

pub use ringfort_tls::testing::{AUTHORITY, EXPIRED, Folder, USUAL, Wish};

use super::node::{Node, Process, Start};
use super::{Client, Reply};

/// With the certificate `name`, trusting `ca`. That alone opens no port.
pub fn showing(start: Start, folder: &Folder, name: &str) -> Start {
    start
        .option("--tls-cert-file", &folder.path(&format!("{name}.crt")))
        .option("--tls-key-file", &folder.path(&format!("{name}.key")))
        .option("--tls-ca-cert-file", &folder.path("ca.crt"))
}

pub fn connect_as(node: &Node, folder: &Folder, name: &str) -> Client {
    Client::connect(node.address()).with_tls(&folder.context(name))
}

pub fn answers(mut client: Client) -> bool {
    client.try_call(&["ECHO", "hello"]).is_ok_and(|reply| reply == Reply::bulk("hello"))
}

/// The options of redis-cli and redis-benchmark, with the certificate `name` unless that is empty.
pub fn tool_options(folder: &Folder, name: &str) -> Vec<String> {
    let mut options = vec!["--tls".to_owned(), "--cacert".to_owned(), folder.path("ca.crt")];
    for (option, ending) in
        [("--cert", "crt"), ("--key", "key")].iter().filter(|_| !name.is_empty())
    {
        options.extend([option.to_string(), folder.path(&format!("{name}.{ending}"))]);
    }
    options
}

/// What a program prints until its end, on both streams.
pub fn printed_by(program: &str, arguments: impl FnOnce(&mut Command) -> &mut Command) -> String {
    let mut command = Command::new(program);
    arguments(&mut command);
    let mut process = Process::spawn(command);
    process.wait();
    process.log()
}
