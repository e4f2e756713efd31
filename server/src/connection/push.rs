//! A published message for delivery to subscribers, encoded lazily and once per protocol version.

use bytes::Bytes;
use ringfort_core::clients::pubsub::SubscriptionKind;
use ringfort_resp::{Protocol, Reply};

pub struct Push<'a> {
    word: &'static str,
    pattern: Option<&'a [u8]>,
    channel: &'a [u8],
    message: &'a [u8],
    resp2: Option<Bytes>,
    resp3: Option<Bytes>,
}

impl<'a> Push<'a> {
    /// Creates a pub/sub `message`, or `smessage` for a shard channel, for subscribers of the
    /// channel itself.
    pub fn by_name(kind: SubscriptionKind, channel: &'a [u8], message: &'a [u8]) -> Self {
        let word = if kind == SubscriptionKind::ShardChannel { "smessage" } else { "message" };
        Push { word, pattern: None, channel, message, resp2: None, resp3: None }
    }

    /// Creates a pub/sub `pmessage` for subscribers of a pattern that matches the channel.
    pub fn by_pattern(pattern: &'a [u8], channel: &'a [u8], message: &'a [u8]) -> Self {
        let pattern = Some(pattern);
        Push { word: "pmessage", pattern, channel, message, resp2: None, resp3: None }
    }

    pub fn encoded(&mut self, protocol: Protocol) -> &Bytes {
        let place = match protocol {
            Protocol::Resp2 => &mut self.resp2,
            Protocol::Resp3 => &mut self.resp3,
        };
        place.get_or_insert_with(|| {
            /// Enough for the headers and the first word.
            const FRAME_BYTES: usize = 80;
            let names = self.pattern.map_or(0, <[u8]>::len) + self.channel.len();
            let mut bytes = Vec::with_capacity(FRAME_BYTES + names + self.message.len());
            let mut reply = Reply::new(&mut bytes, protocol);
            reply.push(3 + usize::from(self.pattern.is_some()));
            reply.text(self.word);
            if let Some(pattern) = self.pattern {
                reply.bulk(pattern);
            }
            reply.bulk(self.channel);
            reply.bulk(self.message);
            bytes.into()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn push_is_encoded_for_each_protocol() {
        let mut push = Push::by_name(SubscriptionKind::Channel, b"c", b"hi");
        let resp2 = b"*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$2\r\nhi\r\n";
        assert_eq!(push.encoded(Protocol::Resp2)[..], resp2[..]);
        assert_eq!(push.encoded(Protocol::Resp3)[..4], *b">3\r\n");
        assert_eq!(push.encoded(Protocol::Resp3)[4..], resp2[4..]);
        let mut push = Push::by_pattern(b"c*", b"c", b"hi");
        let resp3 = b">4\r\n$8\r\npmessage\r\n$2\r\nc*\r\n$1\r\nc\r\n$2\r\nhi\r\n";
        assert_eq!(push.encoded(Protocol::Resp3)[..], resp3[..]);
        let mut push = Push::by_name(SubscriptionKind::ShardChannel, b"c", b"");
        assert_eq!(
            push.encoded(Protocol::Resp2)[..],
            *b"*3\r\n$8\r\nsmessage\r\n$1\r\nc\r\n$0\r\n\r\n"
        );
    }
}
