//! Random string commands produce the same replies and data as in Redis.

use crate::common::differential::{Script, compare};
use crate::common::string_commands::strings;
use crate::common::words::{KEYS, float, words};

#[test]
fn string_commands_match_redis_with_one_worker() {
    compare("strings", 1, 6, 4000, strings);
}

#[test]
fn string_commands_match_redis_with_four_workers() {
    compare("strings", 4, 6, 4000, strings);
}

/// Repeated INCRBYFLOAT on one value must not accumulate a different rounding error than in Redis.
#[test]
fn long_chains_of_float_increments_keep_redis_digits() {
    compare("float chains", 1, 4, 3000, |random, steps| {
        let mut script = Script::new();
        while script.len() < steps {
            let key = KEYS[random.below(3)].to_vec();
            if random.one_in(60) {
                script.push(0, words![b"SET".as_slice(), &key, &float(random)]);
            }
            script.push(0, words![b"INCRBYFLOAT".as_slice(), &key, &float(random)]);
        }
        script.finish()
    });
}
