//! Random generic key commands, database commands and transactions produce the same replies and
//! data as in Redis.

use crate::common::differential::compare;
use crate::common::key_commands::{keys, transactions};

#[test]
fn key_commands_match_redis_with_one_worker() {
    compare("keys", 1, 6, 4000, keys);
}

#[test]
fn key_commands_match_redis_with_four_workers() {
    compare("keys", 4, 6, 4000, keys);
}

#[test]
fn transactions_match_redis_with_one_worker() {
    compare("transactions", 1, 6, 4000, transactions);
}

#[test]
fn transactions_match_redis_with_four_workers() {
    compare("transactions", 4, 6, 4000, transactions);
}
