//! Top-K.

use ringfort_commands::testing::{TestKeyspace, words};
use ringfort_store::extension::Field;

use super::checks::{common_tests, replicate};
use super::dumps::Dump;

common_tests!("topk", without_pointers);

fn without_pointers(mut dump: Dump) -> Dump {
    let Field::Bytes(heap) = &mut dump.fields[5] else { panic!("the heap is missing") };
    heap.chunks_mut(24).for_each(|entry| entry[8..16].fill(0));
    dump
}

#[test]
fn random_decay_is_the_same_on_a_replica() {
    let add = |n: u32| words(&format!("TOPK.INCRBY a {} 1 {} 9", n * n % 23, n % 7));
    let commands = [words("TOPK.RESERVE a 3 4 2 0.9")].into_iter().chain((0..200).map(add));
    replicate(&Vec::from_iter(commands));
}

#[test]
fn repeated_item_wears_down_a_bucket() {
    let mut test = TestKeyspace::default();
    test.check(&[("TOPK.RESERVE a 1 1 1 0.9", "OK"), ("TOPK.INCRBY a old 20", "[nil]")]);
    let attempts = (1..1000).find(|_| test.run("TOPK.ADD a new") == r#"["old"]"#);
    // On average, emptying the bucket takes 72 attempts, and overtaking the old count 19 more.
    assert!((50..200).contains(&attempts.unwrap()));
}

#[test]
fn empty_and_binary_items_survive_a_dump() {
    let mut test = TestKeyspace::default();
    test.run("TOPK.RESERVE a 3");
    test.run(r#"TOPK.INCRBY a "" 2 "x\x00y" 1"#);
    Dump::of(&mut test, b"a").unwrap().restore(&mut test, b"b");
    test.check(&[(r#"TOPK.QUERY b "" "x\x00y" x"#, "[1 1 0]")]);
    assert_eq!(test.run("TOPK.LIST a"), test.run("TOPK.LIST b"));
}

#[test]
fn items_before_an_invalid_increment_are_added() {
    let mut test = TestKeyspace::default();
    test.run("TOPK.RESERVE a 3");
    assert_eq!(test.run("TOPK.INCRBY a x 1 y -1 z 1").matches("-TopK: increment").count(), 2);
    test.check(&[("TOPK.LIST a", r#"["x"]"#)]);
}
