//! A client with a cache, for tests.

use std::sync::Arc;

use super::notices::NoticeKind;
use super::{ConnectionAddress, Inbox, ReadPermissions, Tracker, TrackerId, Tracking};

struct Unrestricted;

impl ReadPermissions for Unrestricted {
    fn may_read(&self, _: &[u8], _: Option<usize>) -> bool {
        true
    }

    fn may_name(&self, _: &[u8]) -> bool {
        true
    }

    fn covers_reads_of(&self, _: &Self) -> bool {
        true
    }
}

/// A simulated CLIENT TRACKING client for tests: its tracker ID, and the inbox that collects its
/// invalidations.
pub struct Cache {
    pub id: TrackerId,
    inbox: Arc<Inbox>,
}

impl Cache {
    pub fn new(tracking: &Tracking) -> Cache {
        let inbox = Arc::new(Inbox::new(ConnectionAddress { worker: 0, client: 1 }));
        let tracker = Tracker {
            user: Arc::new(Unrestricted),
            inbox: Arc::clone(&inbox),
            redirect: None,
            no_loop: false,
            is_broadcast: false,
        };
        Cache { id: tracking.register(None, tracker), inbox }
    }

    /// Returns the names of the keys for which this test client got client-side caching
    /// invalidations since the last call, with `*` for a flush of its whole cache.
    pub fn told(&self) -> Vec<String> {
        let notices = self.inbox.take_all();
        let names =
            notices.iter().map(|it| if it.kind == NoticeKind::Flush { b"*" } else { it.name });
        names.map(|name| name.escape_ascii().to_string()).collect()
    }
}
