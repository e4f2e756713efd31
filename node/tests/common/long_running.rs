//! Scripts and long writes that keep running until the test ends them.

use std::net::TcpListener;

use super::client::{Client, frame, words};
use super::node::{Node, eventually};
use super::replication::{config_set, number};
use super::reply::Reply;

/// The line that each script logs once it has locked its keys.
const STARTED: &str = "the script has started";

/// The line that a [`HeldScript`] logs after its last write.
const ENDED: &str = "the script has ended";

const DECREMENT: &str = "redis.call('DECR', KEYS[1])";
const INCREMENT: &str = "redis.call('INCR', KEYS[2])";

/// Sends `request`, and waits until its script has logged [`STARTED`].
fn start_script(node: &Node, request: &[u8]) -> Client {
    let count = || node.log().matches(STARTED).count();
    let before = count();
    let mut client = node.connect();
    client.send(request);
    eventually("the script starts", || (count() > before).then_some(()));
    client
}

/// Starts a script that locks `keys`, writes nothing, and runs until [`kill_script`].
pub fn start_endless_script(node: &Node, keys: &[&str]) -> Client {
    let source = format!("redis.log(redis.LOG_WARNING, '{STARTED}') while true do end");
    let count = keys.len().to_string();
    start_script(node, &frame(&[&["EVAL", &source, &count], keys].concat()))
}

/// Starts an endless script that keeps its locks even during a change of role.
pub fn start_delaying_script(node: &Node, keys: &[&str]) -> Client {
    config_set(node, "busy-reply-threshold", "0");
    config_set(node, "read-conflict-timeout", "3600000");
    start_endless_script(node, keys)
}

/// Kills the node's only script, and waits until it has ended.
pub fn kill_script(node: &Node) {
    // A script can log before the node has registered it as running.
    let mut is_killed = false;
    eventually("the script is killed and ends", || {
        // A sentinel's CLIENT KILL can close the connection.
        let reply = node.connect().try_call(&["SCRIPT", "KILL"]).ok();
        is_killed |= reply.as_ref().is_none_or(|reply| !reply.is_error());
        (is_killed && reply?.to_string().starts_with("-NOTBUSY")).then_some(())
    });
}

/// A script that has decremented `{b}from`, and increments `{b}to` when it is released.
///
/// Other clients cannot change the script's keys, so it waits for a setting: OBJECT FREQ fails
/// until the eviction policy is LFU. CONFIG SET must not get BUSY, so `busy-reply-threshold` is
/// turned off.
pub struct HeldScript<'a> {
    node: &'a Node,
    client: Client,
}

impl<'a> HeldScript<'a> {
    pub fn start(node: &'a Node) -> HeldScript<'a> {
        HeldScript::start_around(node, DECREMENT, INCREMENT)
    }

    /// Starts a script that runs the Lua code `before` and `after` its wait, instead of the two
    /// writes. `{b}from` must exist during the wait.
    pub fn start_around(node: &'a Node, before: &str, after: &str) -> HeldScript<'a> {
        HeldScript { node, client: start_script(node, &HeldScript::prepare(node, before, after)) }
    }

    /// Starts the script as the only command of a transaction.
    pub fn start_in_transaction(node: &'a Node) -> HeldScript<'a> {
        HeldScript::start_in_transaction_before(node, &[])
    }

    /// Starts the script as the first command of a transaction, followed by the `later` ones.
    pub fn start_in_transaction_before(node: &'a Node, later: &[&str]) -> HeldScript<'a> {
        HeldScript::start_between(node, &[], HeldScript::prepare(node, DECREMENT, INCREMENT), later)
    }

    /// Starts a transaction of the `earlier` commands, a script that only waits, and the `later` ones.
    /// `{b}from` must exist.
    pub fn pause_transaction(node: &'a Node, earlier: &[&str], later: &[&str]) -> HeldScript<'a> {
        HeldScript::start_between(node, earlier, HeldScript::prepare(node, "", ""), later)
    }

    fn start_between(
        node: &'a Node,
        earlier: &[&str],
        script: Vec<u8>,
        later: &[&str],
    ) -> HeldScript<'a> {
        let frames = |lines: &[&str]| lines.iter().flat_map(|line| frame(&words(line))).collect();
        let request: [Vec<u8>; 5] =
            [frames(&["MULTI"]), frames(earlier), script, frames(later), frames(&["EXEC"])];
        let mut client = start_script(node, &request.concat());
        assert_eq!(client.read().text(), "OK");
        (0..=earlier.len() + later.len()).for_each(|_| assert_eq!(client.read().text(), "QUEUED"));
        HeldScript { node, client }
    }

    /// Configures the node, and returns the script's command.
    fn prepare(node: &Node, before: &str, after: &str) -> Vec<u8> {
        config_set(node, "busy-reply-threshold", "0");
        config_set(node, "maxmemory-policy", "noeviction");
        let source = format!(
            "local result
            {before}
            redis.log(redis.LOG_WARNING, '{STARTED}')
            repeat
                local reply = redis.pcall('OBJECT', 'FREQ', KEYS[1])
            until type(reply) ~= 'table' or not reply.err:find('LFU')
            {after}
            redis.log(redis.LOG_WARNING, '{ENDED}')
            return result or redis.status_reply('OK')"
        );
        frame(&["EVAL", &source, "2", "{b}from", "{b}to"])
    }

    /// Returns the reply of a script that ends without being released.
    pub fn read(mut self) -> Reply {
        self.client.read()
    }

    /// Lets the script continue, and returns its connection with the reply unread.
    pub fn release(self) -> Client {
        config_set(self.node, "maxmemory-policy", "volatile-lfu");
        self.client
    }

    /// Lets the script continue on a node that may then exit before it has confirmed that.
    pub fn release_unchecked(self) {
        let _ =
            self.node.connect().try_call(&["CONFIG", "SET", "maxmemory-policy", "volatile-lfu"]);
    }

    /// Releases the script on a node that is no longer the primary. Asserts that the script runs to
    /// its end, but is not acknowledged.
    #[track_caller]
    pub fn assert_ends_uncommitted(self) {
        let node = self.node;
        let mut client = self.release();
        let reply = client.read();
        assert!(reply.to_string().starts_with("-UNCOMMITTED"), "the script got {reply}");
        assert_eq!(client.read_to_close(), b"");
        let has_ended = |log: String| log.rfind(ENDED) > log.rfind(STARTED);
        eventually("the script runs to its end", || has_ended(node.log()).then_some(()));
    }
}

/// A long write: a MIGRATE whose mock target has not answered yet.
pub struct HeldMigrate {
    client: Client,
    target: Client,
}

impl HeldMigrate {
    /// Starts to migrate `key`, which must exist.
    pub fn start(node: &Node, key: &str) -> HeldMigrate {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut client = node.connect();
        client.send_command(&words(&format!("MIGRATE 127.0.0.1 {port} {key} 0 600000")));
        let (stream, _) = eventually("MIGRATE connects", || listener.accept().ok());
        let mut target = Client::over(stream).unwrap();
        loop {
            let request = target.read();
            let words = request.members();
            if words.contains(&Reply::bulk("RESERVE")) {
                target.send(b":1\r\n");
            } else if words[0].text().starts_with("RESTORE") {
                break;
            } else {
                target.send(b"+OK\r\n");
            }
        }
        HeldMigrate { client, target }
    }

    /// Lets MIGRATE delete its key, and returns its connection with the reply unread.
    pub fn release(mut self) -> Client {
        self.target.send(b"+OK\r\n");
        self.client
    }
}

/// Returns a client that waits in BLPOP for the missing `key`. No other client may be blocked.
pub fn start_blocked_client(node: &Node, key: &str) -> Client {
    let mut client = node.connect();
    client.send_command(&["BLPOP", key, "0"]);
    eventually("the client blocks", || (number(node, "blocked_clients") == 1).then_some(()));
    client
}

/// Repeats a command until it fails, and returns the error.
pub fn first_error(client: &mut Client, line: &str) -> String {
    eventually(&format!("{line} is refused"), || match client.run(line) {
        Reply::Error(text) => Some(text),
        _ => None,
    })
}
