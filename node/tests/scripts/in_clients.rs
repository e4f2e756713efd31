//! Client libraries that rely on Lua work: the locks, scripts and functions of redis-py and
//! ioredis, and the job queues rq and BullMQ.

use crate::common::programs::check_script;

#[test]
fn redis_py_locks_and_calls_scripts_and_functions() {
    check_script("/usr/bin/python3", "python/scripts.py");
}

#[test]
fn workers_of_rq_do_every_job() {
    check_script("/usr/bin/python3", "python/job_queue.py");
}

#[test]
fn ioredis_defines_commands() {
    check_script("node", "javascript/ioredis.js");
}

#[test]
fn workers_of_bullmq_do_every_job() {
    check_script("node", "javascript/bullmq.js");
}
