//! A query for time series by their labels: its permissions, the rows that it has so far, and its
//! reply. The rows come from this node's keys or from other shards.

use std::cell::RefCell;
use std::sync::Arc;

use ringfort_resp::error::Error;
use ringfort_resp::{Protocol, Reply};
use ringfort_search::budget::Budget;
use ringfort_search::shards::{Holdings, ShardReply};
use ringfort_series::query::{Found, Meter, Query, Row};
use ringfort_server::Role;

use crate::Call;
use crate::memory::Charge;

const NO_PERMISSION: Error = Error::new(
    "NOPERM TSDB: current user doesn't have read permission to one or more keys that match the \
     specified filter",
);

pub struct LabelQuery<'a, R: Role> {
    pub call: Call<'a, R>,
    pub query: Arc<Query>,
    /// In batches, so that adding to them copies nothing.
    rows: Vec<Vec<Row>>,
    rows_bytes: usize,
    charge: Charge,
}

impl<'a, R: Role> LabelQuery<'a, R> {
    /// Parses the arguments from `first` on. The query has no timeout, as in Redis.
    pub fn parse(mut call: Call<'a, R>, first: usize) -> Result<Self, Error> {
        call.budget = call.budget.with_timeout(0);
        let query = Arc::new(Query::parse(&call.args.args().from(first))?);
        let charge = Charge::new(&call.memory);
        Ok(LabelQuery { call, query, rows: Vec::new(), rows_bytes: 0, charge })
    }

    /// Drops the `items` whose keys the client may not read. Fails instead if their absence could be
    /// mistaken for missing samples, or if the result must be `complete`.
    pub fn keep_readable<T>(
        &self,
        items: &mut Vec<T>,
        key_of: fn(&T) -> &[u8],
        complete: bool,
    ) -> Result<(), Error> {
        let len_before = items.len();
        items.retain(|item| self.call.may_read(key_of(item)));
        let is_refused = items.len() < len_before && (complete || self.query.reads_samples());
        if is_refused { Err(NO_PERMISSION) } else { Ok(()) }
    }

    /// Adds the rows of this node's series.
    pub async fn evaluate(&mut self, found: Vec<Found>) -> Result<(), Error> {
        let rows = self.compute(move |query, meter| query.evaluate(&found, meter)).await?;
        self.add(rows)
    }

    /// Adds the rows of another node.
    pub(crate) async fn receive(&mut self, reply: ShardReply) -> Result<(), Error> {
        let mut rows =
            self.compute(move |query, meter| query.read_rows(reply.stable(), meter)).await?;
        self.keep_readable(&mut rows, Row::key, false)?;
        self.add(rows)
    }

    fn add(&mut self, rows: Vec<Row>) -> Result<(), Error> {
        self.rows_bytes += rows.iter().map(Row::memory_bytes).sum::<usize>();
        self.rows.push(rows);
        self.call.budget.check_room(self.rows_bytes)?;
        self.call.update_memory_limit();
        self.charge.set(self.rows_bytes as isize)
    }

    /// Returns the client's reply, or sends it if it is long.
    pub async fn reply(self) -> Result<Vec<u8>, Error> {
        let protocol = self.call.client.protocol;
        self.write(move |query, rows, out, meter| {
            query.write_reply(&mut Reply::new(out, protocol), rows, meter)
        })
        .await
    }

    /// Like [`LabelQuery::reply`], for a coordinator.
    pub async fn reply_as_shard(self, holdings: Holdings) -> Result<Vec<u8>, Error> {
        self.write(move |query, rows, out, meter| {
            let reply = &mut Reply::new(out, Protocol::Resp2);
            holdings.begin_reply(reply, false);
            query.write_rows(reply, &rows, meter)?;
            // The rows of open slots need no list of their own, as repeated keys are dropped.
            reply.array(0);
            Ok(())
        })
        .await
    }

    async fn write(
        mut self,
        write: impl Fn(&Query, Vec<&Row>, &mut Vec<u8>, Meter) -> Result<(), Error> + Send + 'static,
    ) -> Result<Vec<u8>, Error> {
        let batches = std::mem::take(&mut self.rows);
        let encode = move |query: &Query, meter: Meter| {
            meter(batches.iter().map(Vec::len).sum::<usize>() * Row::COST_NS)?;
            let mut out = Vec::new();
            write(query, batches.iter().flatten().collect(), &mut out, meter)?;
            Ok(out)
        };
        let reply = self.compute(encode).await?;
        self.charge.clear();
        self.call.send_counted(reply).await
    }

    async fn compute<T: Send + 'static>(
        &self,
        work: impl Fn(&Query, Meter) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let query = Arc::clone(&self.query);
        let metered = move |budget: &mut Budget| {
            let budget = RefCell::new(budget);
            work(&query, &|ns| budget.borrow_mut().spend(ns, 1))
        };
        self.call.compute(metered).await
    }
}
