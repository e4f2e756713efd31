//! The JSON documents of the workloads: a customer with a list of orders.

use crate::generator::Random;

/// Returns a document of at least `bytes`, and at most one order more. Names repeat and most values
/// do not, which matters because RedisJSON stores each distinct string once.
pub fn document(bytes: usize, seed: u64) -> String {
    let mut random = Random::new((seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut next = |bound| random.below(bound);
    let mut text = format!(
        r#"{{"id":{seed},"email":"user{:x}@example.com","visits":{},"active":true,"orders":["#,
        next(1 << 32),
        next(1000),
    );
    while text.len() < bytes {
        text += &format!(
            r#"{{"number":"A-{:08}","status":"{}","total":{}.{}5,"items":[{},{}],"note":null,"city":"City {}"}},"#,
            next(100_000_000),
            ["open", "paid", "shipped"][next(3) as usize],
            next(500),
            next(10),
            next(100_000),
            next(100_000),
            next(1000),
        );
    }
    format!("{}]}}", text.trim_end_matches(','))
}
