//! Random bitmap commands produce the same replies and data as in Redis.

use crate::common::bit_commands::bits;
use crate::common::differential::compare;

#[test]
fn bit_commands_match_redis_with_one_worker() {
    compare("bits", 1, 6, 4000, bits);
}

#[test]
fn bit_commands_match_redis_with_four_workers() {
    compare("bits", 4, 6, 4000, bits);
}
