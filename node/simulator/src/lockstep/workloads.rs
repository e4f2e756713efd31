//! The workloads of `make contention`. Those of libraries are short forms of the patterns in
//! `perf/src/scenarios/commands/libraries.rs`.

pub struct Workload {
    pub name: &'static str,
    pub directives: &'static str,
    /// The commands of one request, separated by `; `. `#` stands for its random key, `%` for 100
    /// other keys with values, `@` for a value, and `$` for the digest of `script`.
    pub request: &'static str,
    /// A script or function library to load, if it is not empty.
    pub script: &'static str,
    /// The range of a value's size.
    pub value_bytes: (usize, usize),
    pub keys: usize,
    /// The number of requests in one pass, unless there are many workers.
    pub requests: usize,
    /// The command of one more client on worker 0, which then only reads.
    pub listener: Option<&'static str>,
    /// Whether `maxmemory` is the memory that the initial keys take. Requests then use other keys.
    pub is_full: bool,
}

pub const SET: Workload = Workload {
    name: "set",
    directives: "",
    request: "SET # @",
    script: "",
    value_bytes: (64, 64),
    keys: 100_000,
    requests: 20_000,
    listener: None,
    is_full: false,
};

const LIBRARY: Workload = Workload { keys: 10_000, requests: 3000, ..SET };

/// Adds a job, and then fetches and finishes one. The job's hash and lock are undeclared keys.
const JOB_SCRIPT: &str = "local id, wait, active, events = unpack(KEYS)
    local function emit(event, job)
        if ARGV[2] == 'publish' then return redis.call('PUBLISH', 'jobs:' .. event, job) end
        redis.call('XADD', events, 'MAXLEN', '~', 10000, '*', 'event', event, 'job', job)
    end
    local job = 'job:' .. redis.call('INCR', id)
    redis.call('HSET', job, 'data', ARGV[1])
    redis.call('LPUSH', wait, job)
    emit('waiting', job)
    job = redis.call('RPOPLPUSH', wait, active)
    redis.call('SET', job .. ':lock', 'token', 'PX', 30000)
    emit('active', job)
    redis.call('HGETALL', job)
    redis.call('LREM', active, -1, job)
    emit('completed', job)
    return redis.call('DEL', job, job .. ':lock')";

pub const WORKLOADS: &[Workload] = &[
    Workload { name: "get", request: "GET #", ..SET },
    SET,
    Workload { name: "set-large", value_bytes: (2100, 6000), keys: 10_000, ..SET },
    Workload { name: "hot-incr", request: "INCR counter", ..SET },
    Workload { name: "mset", request: "MSET %", ..LIBRARY },
    Workload { name: "whole-node", request: "MULTI; SET # @; DBSIZE; EXEC", ..LIBRARY },
    Workload {
        name: "full-cache",
        directives: "maxmemory-policy allkeys-lru",
        is_full: true,
        ..SET
    },
    Workload { name: "replica", listener: Some("PSYNC ? -1"), ..SET },
    Workload { name: "aof", directives: "appendonly yes\nappendfsync no", ..SET },
    Workload { name: "aof-always", directives: "appendonly yes\nappendfsync always", ..SET },
    Workload {
        name: "events",
        directives: "notify-keyspace-events KEA",
        listener: Some("PSUBSCRIBE __keyspace@0__:key:*00"),
        ..SET
    },
    Workload {
        name: "celery-broker",
        request: "LPUSH celery @; BRPOP celery 1; MULTI; ZADD index 1 #; HSET unacked # @; EXEC; \
            MULTI; ZREM index #; HDEL unacked #; EXEC",
        ..LIBRARY
    },
    Workload {
        name: "celery-result",
        request: "GET #; MULTI; SETEX # 86400 @; PUBLISH # @; EXEC",
        listener: Some("PSUBSCRIBE key:*0"),
        ..LIBRARY
    },
    Workload {
        name: "sidekiq",
        request: "SADD queues default; LPUSH queue @; BRPOP queue 2",
        ..LIBRARY
    },
    Workload {
        name: "bullmq",
        request: "EVALSHA $ 4 id wait active events @ stream",
        script: JOB_SCRIPT,
        ..LIBRARY
    },
    Workload {
        name: "bull",
        request: "EVALSHA $ 4 id wait active events @ publish",
        script: JOB_SCRIPT,
        ..LIBRARY
    },
    Workload {
        name: "rq",
        request: "MULTI; HSET job:# status queued data @; RPUSH queue #; EXEC; \
            BLMOVE queue started LEFT RIGHT 405; HGETALL job:#; \
            MULTI; ZADD wip 1 #; HSET job:# status started; LPOP started; EXEC; \
            WATCH dependents:#; MULTI; ZREM wip #; ZADD finished 1 #; EXPIRE job:# 500; EXEC",
        ..LIBRARY
    },
    Workload {
        name: "rate-limiter",
        request: "EVALSHA $ 1 limit",
        script: "redis.call('SET', KEYS[1], 0, 'NX', 'EX', 60)
            return {redis.call('INCRBY', KEYS[1], 1), redis.call('PTTL', KEYS[1])}",
        ..LIBRARY
    },
    Workload { name: "session", request: "GET #; EXPIRE # 900; GET #; SET # @ EX 900", ..LIBRARY },
    Workload {
        name: "lock",
        request: "SET lock:# owner PX 9000; EVALSHA $ 1 lock:# channel:#",
        script: "redis.call('DEL', KEYS[1]) return redis.call('PUBLISH', ARGV[1], 0)",
        ..LIBRARY
    },
    Workload {
        name: "function",
        request: "FCALL visit 1 account:#",
        script: "#!lua name=accounts
            local helpers = {}
            function helpers.count(key) return redis.call('HINCRBY', key, 'visits', 1) end
            redis.register_function('visit', function(keys) return helpers.count(keys[1]) end)",
        ..LIBRARY
    },
];
