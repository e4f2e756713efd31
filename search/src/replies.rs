//! Writes the keys of the maps in replies.

use ringfort_resp::Reply;

/// Extends a reply, so that a key and its value can be written in one statement.
pub trait Keys {
    /// Writes a map's key. Unlike Redis itself, its search module sends those as simple strings.
    fn key(&mut self, name: &str) -> &mut Self;
}

impl Keys for Reply<'_> {
    fn key(&mut self, name: &str) -> &mut Self {
        self.simple(name);
        self
    }
}
