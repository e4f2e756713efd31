//! Holds the primary's stream. While there is a hold, no command of the stream starts, and the data
//! matches the end of the replication log. That includes a link that is established later.

use ringfort_server::Handle;
use ringfort_server::conditions::until_on;
use ringfort_server::tasks::on_worker;

use crate::Context;

#[derive(Default)]
pub struct Holds {
    count: u32,
    /// Commands of the stream have started, and are not yet in the log.
    is_applying: bool,
}

impl Holds {
    #[inline]
    pub fn is_held(&self) -> bool {
        self.count > 0
    }

    /// Adds a hold without waiting for the commands that have started.
    pub fn add(&mut self) {
        self.count += 1;
    }

    pub fn remove(&mut self) {
        self.count = self.count.checked_sub(1).expect("each hold ends once");
    }

    #[inline]
    pub fn set_applying(&mut self, is_applying: bool) {
        self.is_applying = is_applying;
    }
}

/// Holds the stream until [`end`], and waits until its started commands are in the log.
pub async fn begin<C: Context>(cx: &Handle<C>) {
    on_worker(cx, 0, |cx: &mut C| cx.stream_mut().holds.add()).await;
    until_on(cx, 0, |cx| !cx.stream().holds.is_applying).await;
}

pub async fn end<C: Context>(cx: &Handle<C>) {
    on_worker(cx, 0, |cx: &mut C| cx.stream_mut().holds.remove()).await;
}
