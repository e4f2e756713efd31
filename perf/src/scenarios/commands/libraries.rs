//! The workloads of the group `libraries`: the traffic of job queues, rate limiters, a session
//! store, a lock and a function library. The rules at the head of `table.rs` apply here too.
//!
//! The rows follow MONITOR recordings of Celery 5.7, Sidekiq 6.4, BullMQ 6.9, Bull 4.16, bee-queue
//! 2.0, RQ 3.1, rate-limiter-flexible 11.7 and connect-redis 9.0. The limiter's transaction, the
//! lock and the function library are not from a recording. The scripts are not the libraries' code.
//! They have the same kinds of calls, and about as many calls and declared keys.
//!
//! The rows differ from the recordings in these ways:
//!
//! - One connection is both the producer and the worker, so its blocking commands never block.
//! - The commands of a request are sent as one batch. The libraries wait for most replies.
//! - A request cannot use a reply, so the connection's number stands in for most job IDs.
//! - A template has only one `<reply>`, so one script has all steps and `ARGV[1]` selects one.

use super::workload::{Workload, row};

/// The worker polls one list per priority, and records the message until it acknowledges it.
const CELERY_TASK: &str = "LPUSH celery <v900>; BRPOP celery celery:3 celery:6 celery:9 1; \
    MULTI; ZADD unacked_index 1700000000.5 tag<c>; HSET unacked tag<c> <v900>; EXEC; \
    MULTI; ZREM unacked_index tag<c>; HDEL unacked tag<c>; EXEC";
const CELERY_RESULTS: &str = "=1000: SETEX celery-task-meta-<n> 86400 <v180>";
const CELERY_STORE_RESULT: &str = "GET celery-task-meta-<k=1000>; \
    MULTI; SETEX celery-task-meta-<k=1000> 86400 <v180>; \
    PUBLISH celery-task-meta-<k=1000> <v180>; EXEC";
/// The producer subscribes to a new channel for each task.
const CELERY_READ_RESULT: &str = "SUBSCRIBE celery-task-meta-<k=1000>; \
    UNSUBSCRIBE celery-task-meta-<k=1000>; GET celery-task-meta-<k=1000>";

const SIDEKIQ_JOB: &str = "SADD queues default; LPUSH queue:default <v160>; BRPOP queue:default 2";

/// A queue with 20 active and 10 completed jobs. The step `finish` completes the oldest active job
/// and fetches the next one. The hashes and locks of the jobs are undeclared keys.
const BULLMQ: &str = "=30: HSET bull:<n> name job data <v100>; SET bull:id 29; \
    ZADD bull:completed [=10: <i> <i>]; LPUSH bull:active [=10: 1<i> 2<i>]; \
    MSET [=10: bull:1<i>:lock token bull:2<i>:lock token]; HSET bull:meta events 10000; \
    =10000: XADD bull:events * event added job <n>; SCRIPT LOAD `\
    local wait, active, meta, events, marker, delayed, completed = unpack(KEYS) \
    local step, prefix, now = ARGV[1], ARGV[2], ARGV[3] \
    local limit = redis.call('HGET', meta, 'events') \
    local function emit(event, id) \
        redis.call('XADD', events, 'MAXLEN', '~', limit, '*', 'event', event, 'job', id) \
    end \
    if step == 'add' then \
        local id = redis.call('INCR', KEYS[8]) \
        redis.call('HMSET', prefix .. id, 'name', 'job', 'data', ARGV[4], 'created', now) \
        emit('added', id) \
        redis.call('HMGET', meta, 'paused', 'concurrency') \
        redis.call('LPUSH', wait, id) \
        redis.call('ZADD', marker, 0, 0) \
        emit('waiting', id) \
        return id \
    end \
    local id = redis.call('RPOP', active) \
    local job = prefix .. id \
    assert(redis.call('EXISTS', job) == 1) \
    redis.call('SCARD', job .. ':children') \
    redis.call('ZCARD', job .. ':failures') \
    assert(redis.call('GET', job .. ':lock') == 'token') \
    redis.call('DEL', job .. ':lock') \
    redis.call('SREM', KEYS[8], id) \
    redis.call('HMGET', job, 'parent', 'group') \
    redis.call('XTRIM', events, 'MAXLEN', '~', limit) \
    redis.call('HINCRBY', job, 'finishes', 1) \
    redis.call('ZADD', completed, id, id) \
    redis.call('HSET', job, 'result', ARGV[4], 'finished', now) \
    for _, old in ipairs(redis.call('ZREVRANGE', completed, 10, -1)) do \
        redis.call('HGET', prefix .. old, 'parent') \
        redis.call('DEL', prefix .. old, prefix .. old .. ':logs') \
    end \
    redis.call('ZREMRANGEBYRANK', completed, 0, -11) \
    emit('completed', id) \
    redis.call('HMGET', meta, 'paused', 'concurrency') \
    redis.call('ZRANGEBYSCORE', delayed, 0, now, 'LIMIT', 0, 1000) \
    id = redis.call('RPOPLPUSH', wait, active) \
    job = prefix .. id \
    redis.call('SET', job .. ':lock', 'token', 'PX', 9000000) \
    emit('active', id) \
    redis.call('HMSET', job, 'started', now) \
    redis.call('HINCRBY', job, 'starts', 1) \
    redis.call('ZADD', marker, 0, 0) \
    return redis.call('HGETALL', job)`";
const BULLMQ_JOB: &str = "EVALSHA <reply> 9 bull:wait bull:active bull:meta bull:events \
    bull:marker bull:delayed bull:completed bull:id bull:paused add bull: 1700000000000 <v100>; \
    EVALSHA <reply> 14 bull:wait bull:active bull:meta bull:events bull:marker bull:delayed \
    bull:completed bull:stalled bull:paused bull:prioritized bull:limiter bull:counter \
    bull:metrics bull:job<c> finish bull: 1700000000000 <v=16>";

/// The same queue as [`BULLMQ`], but the events are messages instead of stream entries.
const BULL: &str = "=30: HSET bull:<n> name job data <v100>; SET bull:id 29; \
    ZADD bull:completed [=10: <i> <i>]; LPUSH bull:active [=10: 1<i> 2<i>]; \
    MSET [=10: bull:1<i>:lock token bull:2<i>:lock token]; SCRIPT LOAD `\
    local wait, priority = KEYS[1], KEYS[2] \
    local step, prefix, now = ARGV[1], ARGV[2], ARGV[3] \
    if step == 'add' then \
        local id = redis.call('INCR', KEYS[3]) \
        redis.call('HMSET', prefix .. id, 'name', 'job', 'data', ARGV[4], 'created', now) \
        redis.call('EXISTS', KEYS[4]) \
        redis.call('LPUSH', wait, id) \
        redis.call('PUBLISH', prefix .. 'waiting', id) \
        return id \
    end \
    local active, completed, stalled = unpack(KEYS, 3) \
    local id = redis.call('RPOP', active) \
    local job = prefix .. id \
    assert(redis.call('EXISTS', job) == 1) \
    assert(redis.call('GET', job .. ':lock') == 'token') \
    redis.call('DEL', job .. ':lock') \
    redis.call('SREM', stalled, id) \
    redis.call('HGET', job, 'group') \
    redis.call('ZADD', completed, id, id) \
    redis.call('HMSET', job, 'result', ARGV[4], 'finished', now) \
    for _, old in ipairs(redis.call('ZREVRANGE', completed, 10, -1)) do \
        redis.call('DEL', prefix .. old, prefix .. old .. ':logs') \
    end \
    redis.call('ZREMRANGEBYRANK', completed, 0, -11) \
    redis.call('PUBLISH', completed, cjson.encode({job = id, result = ARGV[4]})) \
    id = redis.call('RPOPLPUSH', wait, active) \
    job = prefix .. id \
    redis.call('SET', job .. ':lock', 'token', 'PX', 9000000) \
    redis.call('ZREM', priority, id) \
    redis.call('PUBLISH', KEYS[6], id) \
    redis.call('HSET', job, 'started', now) \
    return redis.call('HGETALL', job)`";
const BULL_JOB: &str = "EVALSHA <reply> 6 bull:wait bull:priority bull:id bull:meta-paused \
    bull:paused bull:delayed add bull: 1700000000000 <v100>; \
    EVALSHA <reply> 9 bull:wait bull:priority bull:active bull:completed bull:stalled \
    bull:active@worker bull:delayed bull:metrics bull:job<c> finish bull: 1700000000000 <v=16>";

const BEE_QUEUE: &str = "SCRIPT LOAD `\
    local count = redis.call('INCR', KEYS[1]) \
    assert(redis.call('HEXISTS', KEYS[2], ARGV[1]) == 0) \
    redis.call('HSET', KEYS[2], ARGV[1], ARGV[2]) \
    redis.call('LPUSH', KEYS[3], ARGV[1]) \
    return count`";
/// A connection may pop the ID of another one. LREM removes all occurrences, which bounds the list.
const BEE_QUEUE_JOB: &str = "EVALSHA <reply> 3 bq:id bq:jobs bq:waiting <c> <v100>; \
    BRPOPLPUSH bq:waiting bq:active 0; HGET bq:jobs <c>; SREM bq:stalling <c>; \
    MULTI; LREM bq:active 0 <c>; SREM bq:stalling <c>; HDEL bq:jobs <c>; \
    PUBLISH bq:events <v=50>; EXEC";

/// Enqueues, fetches, starts and finishes a job. The job has no dependents, so SMEMBERS returns an
/// empty array. LREM bounds its list as in [`BEE_QUEUE_JOB`].
const RQ_JOB: &str = "MULTI; SADD rq:queues default; EXEC; \
    MULTI; HSET rq:job:<c> status queued; HSET rq:job:<c> data <v100> [=12: field<i> <v=16>]; \
    RPUSH rq:queue <c>; EXEC; \
    MULTI; HSET rq:worker:<c> heartbeat <v=27>; EXPIRE rq:worker:<c> 9000; \
    EXPIRE rq:worker:<c>:executions 9000; EXISTS rq:suspended; EXEC; \
    BLMOVE rq:queue rq:intermediate LEFT RIGHT 405; HGETALL rq:job:<c>; \
    =5: HSET rq:worker:<c> state<n> <v=16>; \
    =3: EXPIRE rq:worker:<c> 9000; =3: EXPIRE rq:worker:<c>:executions 9000; \
    MULTI; HSET rq:execution:<c> created <v=16>; EXPIRE rq:execution:<c> 9000; \
    ZADD rq:executions:<c> 1700000000 <c>; EXPIRE rq:executions:<c> 9000; \
    ZADD rq:wip 1700000000 <c>; SADD rq:worker:<c>:executions <c>; \
    EXPIRE rq:worker:<c>:executions 9000; HSET rq:worker:<c> state busy; EXEC; \
    MULTI; HSET rq:worker:<c> heartbeat <v=27>; EXPIRE rq:worker:<c> 9000; \
    EXPIRE rq:worker:<c>:executions 9000; HSET rq:job:<c> heartbeat <v=27>; \
    HSET rq:job:<c> status started; PERSIST rq:job:<c>; LREM rq:intermediate 0 <c>; EXEC; \
    HSET rq:job:<c> ended <v=27>; WATCH rq:job:<c>:dependents; SMEMBERS rq:job:<c>:dependents; \
    MULTI; HINCRBY rq:worker:<c> jobs 1; HINCRBYFLOAT rq:worker:<c> seconds 0.25; \
    HSET rq:job:<c> status finished; HSET rq:job:<c> data <v100> [=12: field<i> <v=16>]; \
    XADD rq:results:<c> MAXLEN 10 * result <v=16>; EXPIRE rq:results:<c> 9000; \
    ZADD rq:finished 1700000000 <c>; EXPIRE rq:job:<c> 9000; EXPIRE rq:job:<c>:dependents 9000; \
    EXPIRE rq:job:<c>:dependencies 9000; DEL rq:execution:<c>; ZREM rq:wip <c>; \
    ZREM rq:executions:<c> <c>; SREM rq:worker:<c>:executions <c>; EXEC";
const RQ_SCHEDULERS: &str = "=20: SET rq:scheduler-lock:<n> owner<n>; SCRIPT LOAD `\
    assert(redis.call('GET', KEYS[1]) == ARGV[1]) \
    return redis.call('EXPIRE', KEYS[1], ARGV[2])`";
/// A scheduler sends this every second. The script in the transaction renews its lock.
const RQ_HEARTBEAT: &str = "SCRIPT EXISTS <reply>; \
    MULTI; HSET rq:scheduler:<c> heartbeat <v=27>; EXPIRE rq:scheduler:<c> 9000; \
    EVALSHA <reply> 1 rq:scheduler-lock:<c> owner<c> 9000; EXEC";

const LIMITER: &str = "SCRIPT LOAD `\
    local key, cost, seconds = KEYS[1], ARGV[1], ARGV[2] \
    redis.call('SET', key, 0, 'NX', 'EX', seconds) \
    return {redis.call('INCRBY', key, cost), redis.call('PTTL', key)}`";
const COUNTERS: &str = "=4: SET limit:<n> 0 EX 9000";
const COUNT_REQUEST: &str = "MULTI; INCRBY limit:<k=4> 1; PTTL limit:<k=4>; EXEC";

const SESSIONS: &str = "10000: SET sess:<n> <v=130> EX 9000";
/// Two HTTP requests. The first only renews the session, and the second changes it.
const VISIT: &str = "GET sess:<k10000>; EXPIRE sess:<k10000> 9000; \
    GET sess:<k10000>; SET sess:<k10000> <v=130> EX 9000";

/// A reentrant lock: a hash that counts the acquisitions of its holder. Unlocking publishes a
/// message for the waiting clients, on a channel that is declared as a key.
const LOCK: &str = "SCRIPT LOAD `\
    local lock, step, holder = KEYS[1], ARGV[1], ARGV[2] \
    if step == 'lock' then \
        assert(redis.call('EXISTS', lock) == 0) \
        redis.call('HINCRBY', lock, holder, 1) \
        return redis.call('PEXPIRE', lock, 9000000) \
    end \
    assert(redis.call('HEXISTS', lock, holder) == 1) \
    assert(redis.call('HINCRBY', lock, holder, -1) == 0) \
    redis.call('DEL', lock) \
    redis.call('PUBLISH', KEYS[2], 0) \
    return 1`";
const LOCK_AND_UNLOCK: &str = "EVALSHA <reply> 1 lock:<c> lock client<c>; \
    EVALSHA <reply> 2 lock:<c> channel:<c> unlock client<c>";

/// The function reads a local table of the library, and never changes it.
const LIBRARY: &str = "=1000: HSET account:<n> visits 0 seen 1700000000; \
    FUNCTION LOAD `#!lua name=accounts\n\
    local helpers = {} \
    function helpers.count(key) return redis.call('HINCRBY', key, 'visits', 1) end \
    function helpers.touch(key, now) redis.call('HSET', key, 'seen', now) end \
    redis.register_function('visit', function(keys, args) \
        helpers.touch(keys[1], args[1]) \
        return helpers.count(keys[1]) \
    end)`";

/// The rows of the group, in the order in which they are measured.
#[rustfmt::skip]
pub const WORKLOADS: &[Workload] = &[
    // Job queues
    row("Celery: task through the broker", "", CELERY_TASK).unpipelined().returns("=2"),
    row("Celery: store a result", CELERY_RESULTS, CELERY_STORE_RESULT).unpipelined().returns("=2"),
    row("Celery: subscribe and read a result", CELERY_RESULTS, CELERY_READ_RESULT)
        .unpipelined().returns("180"),
    row("Sidekiq: job", "", SIDEKIQ_JOB).unpipelined().returns("=2"),
    row("BullMQ: job", BULLMQ, BULLMQ_JOB).unpipelined().returns("=10"),
    row("Bull: job", BULL, BULL_JOB).unpipelined().returns("=8"),
    row("bee-queue: job with a subscriber", BEE_QUEUE, BEE_QUEUE_JOB)
        .unpipelined().subscribers(1, "SUBSCRIBE bq:events").returns("=4"),
    row("RQ: job", "", RQ_JOB).unpipelined().nulls().returns("=14"),
    row("RQ: scheduler heartbeat", RQ_SCHEDULERS, RQ_HEARTBEAT).unpipelined().returns("=3"),
    // Rate limiters
    row("rate limiter: script on 4 keys", LIMITER, "EVALSHA <reply> 1 limit:<r=4> 1 9000")
        .unpipelined().returns("=2"),
    row("rate limiter: transaction on 4 keys", COUNTERS, COUNT_REQUEST).unpipelined().returns("=2"),
    // Sessions, locks and functions
    row("session store: renew + change", SESSIONS, VISIT).unpipelined(),
    row("Redisson-style lock + unlock", LOCK, LOCK_AND_UNLOCK).unpipelined().returns("=1"),
    row("FCALL with helpers in a local table", LIBRARY, "FCALL visit 1 account:<r=1000> 1700000000")
        .unpipelined(),
];
