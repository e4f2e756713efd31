//! FT.CURSOR, for the cursors of one node and for those whose rows are still on the shards.

use ringfort_resp::Value;
use ringfort_resp::error::Error;
use ringfort_search::cursors::{Cursor, ShardCursor};
use ringfort_search::shards::{Header, pages};
use ringfort_search::words::Words;
use ringfort_server::Role;
use ringfort_server::tasks::join_all;

use super::asking::{ANSWER_MS, Channel, ShardError, receive_rows, time_limit_ms};
use super::received::Received;
use super::{SEVERAL_SHARDS_INSIDE, Shards};
use crate::{Call, Queries, now_ms};

/// The arguments of FT.CURSOR.
struct CursorCommand {
    reads: bool,
    id: u64,
    count: Option<usize>,
}

impl CursorCommand {
    fn parse(mut words: Words) -> Result<CursorCommand, Error> {
        const BAD_ID: Error = Error::new("Bad cursor ID");
        let reads = words.choice("FT.CURSOR", &[("READ", true), ("DEL", false)])?;
        words.bytes("the index").map_err(|_| BAD_ID)?;
        let id = words.count("the cursor").map_err(|_| BAD_ID)? as u64;
        let count = if words.accept("COUNT") { Some(words.count("COUNT")?) } else { None };
        words.end()?;
        Ok(CursorCommand { reads, id, count })
    }

    fn take_cursor<R: Role>(&self, call: &Call<'_, R>) -> Result<Cursor, Error> {
        let CursorCommand { reads, id, .. } = *self;
        match call.queries.cursors.take(id, |definition| call.check_access(definition))? {
            Some(cursor) => Ok(cursor),
            None if reads => Err(Error::text(format!("Cursor not found, id: {id}"))),
            None => Err(Error::new("Cursor does not exist")),
        }
    }
}

/// Runs a client's FT.CURSOR.
pub async fn run<N, R: Shards<N>>(mut call: Call<'_, R>) -> Result<Vec<u8>, Error> {
    let command = CursorCommand::parse(Words::new(&call.words()[1..]))?;
    let mut cursor = command.take_cursor(&call)?;
    // The shards, including this node, could need the locks that the client holds.
    if call.client.inside && !cursor.on_shards.is_empty() {
        call.queries.cursors.put_back(command.id, cursor, now_ms());
        return Err(SEVERAL_SHARDS_INSIDE);
    }
    if !command.reads {
        close_on_shards(&call, &cursor.on_shards).await;
        return Ok(close(&call, cursor));
    }
    if let Some(count @ 1..) = command.count {
        cursor.set_page_len(count);
    }
    call.budget = call.budget.with_timeout(cursor.timeout_ms);
    read(&call, command.id, cursor).await
}

/// Runs a coordinator's FT.CURSOR, whose arguments are `words`, on a shard.
pub async fn run_as_shard<R: Role>(
    mut call: Call<'_, R>,
    words: Words<'_>,
) -> Result<Vec<u8>, Error> {
    let command = CursorCommand::parse(words)?;
    let cursor = command.take_cursor(&call)?;
    if !command.reads {
        return Ok(close(&call, cursor));
    }
    call.budget = call.budget.with_timeout(cursor.timeout_ms);
    let count = command.count.unwrap_or_default();
    let page = call.compute_apart(move |budget| pages::read(cursor, count, budget)).await?;
    call.keep_cursor(page, command.id)
}

fn close<R: Role>(call: &Call<'_, R>, cursor: Cursor) -> Vec<u8> {
    Queries::free(&mut *call.client.worker.borrow_mut(), cursor);
    call.client.reply(|reply| reply.ok())
}

/// Returns the first page of a new cursor.
pub(super) async fn read_first<N, R: Shards<N>>(
    call: &Call<'_, R>,
    cursor: Cursor,
) -> Result<Vec<u8>, Error> {
    let id = call.queries.new_cursor_id();
    let reply = read(call, id, cursor).await;
    // The client has not learned the number, so it cannot try again.
    if reply.is_err()
        && let Ok(Some(cursor)) = call.queries.cursors.take(id, |_| Ok(()))
    {
        close_on_shards(call, &cursor.on_shards).await;
    }
    reply
}

/// Returns the next page of `cursor`, which is then kept under the number `id`.
async fn read<N, R: Shards<N>>(
    call: &Call<'_, R>,
    id: u64,
    cursor: Cursor,
) -> Result<Vec<u8>, Error> {
    let on_shards = cursor.on_shards.clone();
    let channel = Channel::least_used();
    let cursor = match fill(call, &channel, cursor).await {
        Ok(cursor) => cursor,
        Err(error) => {
            // On another channel, this could overtake a read, which would then keep its cursor.
            close_through(call, &channel, &on_shards).await;
            return Err(error);
        }
    };
    drop(channel);
    // A cursor cannot go back, so its work is never begun on the worker.
    let turn = match call.wait_for_turn().await {
        Ok(turn) => turn,
        Err(error) => {
            call.queries.cursors.put_back(id, cursor, now_ms());
            return Err(error);
        }
    };
    let protocol = call.client.protocol;
    let page = call.run_on_thread(move |budget| cursor.read(protocol, budget)).await;
    drop(turn);
    let reply = page.and_then(|page| call.keep_cursor(page, id));
    if reply.is_err() {
        close_on_shards(call, &on_shards).await;
    }
    reply
}

/// Fetches rows until the cursor has a page of them. Each read asks all shards, if only for no rows,
/// because their cursors would otherwise expire.
async fn fill<N, R: Shards<N>>(
    call: &Call<'_, R>,
    channel: &Channel,
    mut cursor: Cursor,
) -> Result<Cursor, Error> {
    while !cursor.on_shards.is_empty() {
        let count = cursor.missing_rows().div_ceil(cursor.on_shards.len());
        let timeout_ms = time_limit_ms(cursor.timeout_ms);
        let received = Received::new(call);
        let read = |on_shard| ask(call, channel, on_shard, Some(count), timeout_ms, &received);
        let answers = receive_rows(call, cursor.on_shards.iter().map(read)).await?;
        let pages = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
        let add = move |budget: &mut _| {
            pages::add(&mut cursor, &pages, budget)?;
            Ok(cursor)
        };
        cursor = call.compute_apart(add).await?;
        if cursor.missing_rows() == 0 {
            break;
        }
    }
    Ok(cursor)
}

/// A cursor that this fails to close expires.
pub(super) async fn close_on_shards<N, R: Shards<N>>(call: &Call<'_, R>, cursors: &[ShardCursor]) {
    close_through(call, &Channel::least_used(), cursors).await;
}

async fn close_through<N, R: Shards<N>>(
    call: &Call<'_, R>,
    channel: &Channel,
    cursors: &[ShardCursor],
) {
    if cursors.is_empty() {
        return;
    }
    let received = Received::new(call);
    let close = |cursor| ask(call, channel, cursor, None, ANSWER_MS, &received);
    join_all(cursors.iter().map(close)).await;
}

/// Reads `count` rows from a shard's `cursor`, or without a count closes it.
async fn ask<N, R: Shards<N>>(
    call: &Call<'_, R>,
    channel: &Channel,
    cursor: &ShardCursor,
    count: Option<usize>,
    timeout_ms: u64,
    received: &Received,
) -> Result<Value, ShardError> {
    let action = if count.is_some() { "READ" } else { "DEL" };
    let mut words = vec!["_FT.SHARD".to_owned()];
    // A shard's cursor does not depend on its catalog.
    words.extend(Header::new(Default::default(), call.defaults).words());
    words.extend(["FT.CURSOR", action, "-"].map(String::from));
    words.push(cursor.id.to_string());
    if let Some(count) = count {
        words.extend(["COUNT".to_owned(), count.to_string()]);
    }
    let words: Vec<_> = words.iter().map(String::as_bytes).collect();
    let meter = Some(received.meter());
    channel.ask(&call.client.worker, &cursor.address, &words, timeout_ms, meter).await
}
