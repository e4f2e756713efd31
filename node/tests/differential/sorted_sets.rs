//! Random sorted set commands produce the same replies and data as in Redis.

use crate::common::differential::compare;
use crate::common::sorted_set_commands::sorted_sets;

#[test]
fn sorted_set_commands_match_redis_with_one_worker() {
    compare("sorted sets", 1, 6, 3000, sorted_sets);
}

#[test]
fn sorted_set_commands_match_redis_with_four_workers() {
    compare("sorted sets", 4, 6, 3000, sorted_sets);
}
