//! Holds the primary's stream, so that the data matches the end of the replication log. That
//! includes a link that is established later.

use ringfort_server::Handle;
use ringfort_server::conditions::until_on;
use ringfort_server::holds::{Cause, FOREVER};
use ringfort_server::tasks::on_worker;

use crate::Context;

/// Holds the stream until [`end`], and waits until its started commands are in the log.
pub async fn begin<C: Context>(cx: &Handle<C>) {
    on_worker(cx, 0, |cx: &mut C| cx.start_hold(Cause::FrozenDataset, FOREVER)).await;
    until_on(cx, 0, |cx| !cx.stream().is_applying).await;
}

/// Lets the primary's stream continue after [`begin`].
pub async fn end<C: Context>(cx: &Handle<C>) {
    on_worker(cx, 0, |cx: &mut C| cx.end_hold(Cause::FrozenDataset)).await;
}
