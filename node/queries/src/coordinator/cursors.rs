//! FT.CURSOR, for the cursors of one node and for those whose rows are still on the shards.

use ringfort_resp::Value;
use ringfort_resp::error::Error;
use ringfort_search::cursors::{Cursor, ShardCursor};
use ringfort_search::shards::{Header, pages};
use ringfort_search::words::Words;
use ringfort_server::Role;

use super::asking::{ANSWER_MS, Request, ShardError, receive_rows, time_limit_ms};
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
    let cursor = match fill(call, cursor).await {
        Ok(cursor) => cursor,
        Err(error) => {
            close_on_shards(call, &on_shards).await;
            return Err(error);
        }
    };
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
async fn fill<N, R: Shards<N>>(call: &Call<'_, R>, mut cursor: Cursor) -> Result<Cursor, Error> {
    while !cursor.on_shards.is_empty() {
        let count = cursor.missing_rows().div_ceil(cursor.on_shards.len());
        let timeout_ms = time_limit_ms(cursor.timeout_ms);
        let received = Received::new(call);
        let answers = ask_all(call, &cursor.on_shards, Some(count), timeout_ms, &received).await?;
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
    if !cursors.is_empty() {
        let _ = ask_all(call, cursors, None, ANSWER_MS, &Received::new(call)).await;
    }
}

/// Reads `count` rows from each of the shards' `cursors`, or without a count closes them.
async fn ask_all<N, R: Shards<N>>(
    call: &Call<'_, R>,
    cursors: &[ShardCursor],
    count: Option<usize>,
    timeout_ms: u64,
    received: &Received,
) -> Result<Vec<Result<Value, ShardError>>, Error> {
    // A shard's cursor does not depend on its catalog.
    let header = Header::new(Default::default(), call.defaults).words();
    let count = count.map(|count| count.to_string());
    let ids: Vec<_> = cursors.iter().map(|cursor| cursor.id.to_string()).collect();
    let commands: Vec<_> = ids.iter().map(|id| command(&header, id, count.as_deref())).collect();
    let mut requests = Vec::new();
    for (cursor, words) in cursors.iter().zip(&commands) {
        requests.push(Request { address: &cursor.address, words });
    }
    receive_rows(call, &requests, timeout_ms, received).await
}

fn command<'a>(header: &'a [String], id: &'a str, count: Option<&'a str>) -> Vec<&'a [u8]> {
    let mut words = vec!["_FT.SHARD"];
    words.extend(header.iter().map(String::as_str));
    match count {
        Some(count) => words.extend(["FT.CURSOR", "READ", "-", id, "COUNT", count]),
        None => words.extend(["FT.CURSOR", "DEL", "-", id]),
    }
    words.into_iter().map(str::as_bytes).collect()
}
