//! Helpers for CLIENT TRACKING and its invalidation messages.

use super::{Client, Node, Reply};

/// Switches the client to RESP3 and sends CLIENT TRACKING ON with `options`.
pub fn tracking(mut client: Client, options: &str) -> Client {
    assert!(!client.run("HELLO 3").is_error());
    assert_eq!(client.run(&format!("CLIENT TRACKING ON {options}")), Reply::ok());
    client
}

/// Opens a tracking connection with `options` and reads `keys`, so that they are tracked.
pub fn caching(node: &Node, options: &str, keys: &[&str]) -> Client {
    let mut client = tracking(node.connect(), options);
    keys.iter().for_each(|key| assert!(!client.call(&["EXISTS", key]).is_error()));
    client
}

/// Subscribes the RESP2 `client` to the channel of client tracking invalidations. Returns
/// `REDIRECT id` with this client's ID, for another client's CLIENT TRACKING.
pub fn listen(client: &mut Client) -> String {
    let id = client.run("CLIENT ID").integer();
    assert!(!client.run("SUBSCRIBE __redis__:invalidate").is_error());
    format!("REDIRECT {id}")
}

/// Returns the keys in a RESP2 or RESP3 invalidation message, or `*` for a flush. Returns `None`
/// for any other message.
pub fn invalidated(message: &Reply) -> Option<Vec<String>> {
    let names = match message {
        Reply::Push(parts) if parts[0].text() == "invalidate" => &parts[1],
        Reply::Array(parts) if parts.get(1) == Some(&Reply::bulk("__redis__:invalidate")) => {
            &parts[2]
        }
        _ => return None,
    };
    Some(if names.is_nothing() { vec!["*".to_owned()] } else { names.texts() })
}

/// Reads from a tracking client until a reply arrives that is not an invalidation message. Returns
/// the keys that were invalidated before it, and that reply.
pub fn read_reply(client: &mut Client) -> (Vec<String>, Reply) {
    let mut names = Vec::new();
    loop {
        let message = client.read();
        let Some(more) = invalidated(&message) else { return (names, message) };
        names.extend(more);
    }
}

/// Sends PING and returns the keys invalidated before its reply, sorted and separated by spaces.
pub fn told(client: &mut Client) -> String {
    client.send_command(&["PING"]);
    let (mut names, pong) = read_reply(client);
    assert!(pong.to_string().to_lowercase().contains("pong"), "{pong}");
    names.sort();
    names.join(" ")
}

/// Waits for the next invalidation message, without sending anything. Returns its keys separated by
/// spaces, or `*` for a flush. Panics on any other message.
pub fn next_invalidation(client: &mut Client) -> String {
    invalidated(&client.read()).expect("an invalidation").join(" ")
}
