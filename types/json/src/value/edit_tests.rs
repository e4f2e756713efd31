use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;
use crate::value::Number;
use crate::{parse, print};

/// A container is a list of names and values.
#[derive(Clone, Debug)]
enum Model {
    Scalar(String),
    Container(bool, Vec<(String, Model)>),
}

impl Model {
    fn text(&self) -> String {
        match self {
            Model::Scalar(text) => text.clone(),
            Model::Container(false, items) => {
                format!(
                    "[{}]",
                    items.iter().map(|(_, element)| element.text()).collect::<Vec<_>>().join(",")
                )
            }
            Model::Container(true, items) => {
                let members = items.iter().map(|(name, it)| format!("\"{name}\":{}", it.text()));
                format!("{{{}}}", members.collect::<Vec<_>>().join(","))
            }
        }
    }

    fn value(&self) -> Value {
        parse::parse(&self.text(), None).unwrap()
    }
}

fn model() -> impl Strategy<Value = Model> {
    let scalar = prop_oneof![
        8 => any::<i16>().prop_map(|it| it.to_string()),
        8 => (0..60usize).prop_map(|len| format!("\"{}\"", "x".repeat(len))),
        1 => (900..1100usize).prop_map(|len| format!("\"\\n{}\"", "y".repeat(len))),
    ];
    scalar.prop_map(Model::Scalar).prop_recursive(3, 300, 40, |inner| {
        (any::<bool>(), prop::collection::vec(inner, 0..70)).prop_map(|(is_object, items)| {
            Model::Container(is_object, (0..).map(|it| format!("m{it}")).zip(items).collect())
        })
    })
}

/// Checks the lookups and the memory count of every container.
fn check(node: Node) {
    assert_eq!(node.len(), node.items().count(), "the length differs from the number of items");
    for (position, item) in node.items().enumerate() {
        if node.is_object() {
            let (found_at, _) = node.member(item.name()).expect("a member is found by its name");
            assert_eq!(found_at, position, "the lookup by name found another member");
        }
        let found = node.item(position).expect("an item is found by its position");
        assert_eq!(
            found.value.memory_bytes(),
            item.value.memory_bytes(),
            "the lookup of position {position} found another item"
        );
        check(item.value);
    }
    if let Node::Large(large) = node {
        let rebuilt = Large::new(large.is_object(), large.runs().cloned().collect());
        if large.is_indexed() {
            assert_eq!(large.indexed_len(), large.len(), "the index must hold each member once");
        } else {
            assert_eq!(
                large.memory_bytes(),
                rebuilt.memory_bytes(),
                "the memory count has drifted"
            );
        }
    }
}

proptest! {
    #![proptest_config(Config { cases: 60, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

    #[test]
    fn changes_agree_with_a_model_and_leave_copies_alone(
        mut root in model(),
        changes in prop::collection::vec((any::<[u8; 5]>(), model()), 1..30),
    ) {
        let mut value = root.value();
        for (number, ([depth, turn, choice, a, b], new)) in changes.into_iter().enumerate() {
            let copy = if number % 2 == 0 { Some((value.clone(), root.text())) } else { None };
            let mut target = &mut root;
            let mut path = Vec::new();
            while path.len() < usize::from(depth % 3)
                && matches!(target, Model::Container(_, items) if !items.is_empty())
            {
                let Model::Container(_, items) = target else { unreachable!() };
                let position = usize::from(turn) % items.len();
                path.push(position);
                let (_, child) = &mut items[position];
                target = child;
            }
            let change = match (&mut *target, choice % 8) {
                (Model::Container(is_object, items), 0..3) if !items.is_empty() => {
                    let position = usize::from(a) % items.len();
                    if *is_object { items.swap_remove(position) } else { items.remove(position) };
                    Change::Remove(position)
                }
                (Model::Container(true, items), 3..7) => {
                    items.push((format!("new{number}"), new.clone()));
                    Change::Add(format!("new{number}").into(), new.value())
                }
                (Model::Container(false, items), 3..6) => {
                    let position = usize::from(a) % (items.len() + 1);
                    items.insert(position, (String::new(), new.clone()));
                    Change::Insert(position, vec![new.value()])
                }
                (Model::Container(false, items), 6) => {
                    let [a, b] = [a, b].map(|it| usize::from(it) % (items.len() + 1));
                    *items = items[a.min(b)..a.max(b)].to_vec();
                    Change::Keep(a.min(b)..a.max(b))
                }
                (target, _) => {
                    *target = new.clone();
                    Change::Replace(new.value())
                }
            };
            value.apply(&path, change);
            prop_assert_eq!(print::text(value.node()), root.text().into_bytes(), "the new value");
            check(value.node());
            if let Some((copy, text)) = copy {
                prop_assert_eq!(print::text(copy.node()), text.into_bytes(), "the earlier copy");
            }
        }
    }
}

proptest! {
    #[test]
    fn a_float_is_stored_exactly_and_printed_in_its_shortest_form(
        digits in any::<i64>(), shift in 20..64u32, places in 0..12i32,
    ) {
        let number = (digits >> shift) as f64 / 10f64.powi(places);
        let value = Value::of(Kind::Number(Number::Float(number)));
        prop_assert_eq!(value.node().kind(), Kind::Number(Number::Float(number)));
        let shortest = ryu::Buffer::new().format(number).to_owned();
        prop_assert_eq!(print::text(value.node()), shortest.into_bytes());
    }
}

#[test]
fn an_edit_of_a_copy_shares_all_other_runs() {
    let rows: Vec<_> =
        (0..20_000).map(|id| format!(r#"{{"id":{id},"name":"row {id}"}}"#)).collect();
    let original = parse::parse(&format!(r#"{{"rows":[{}]}}"#, rows.join(",")), None).unwrap();
    let mut copy = original.clone();
    copy.apply(&[0, 10_000, 0], Change::Replace(Value::of(Kind::Null)));
    let Node::Large(rows) = copy.at(&[0]) else { panic!("the array is packed") };
    let Node::Large(old_rows) = original.at(&[0]) else { panic!("the array is packed") };
    let runs = rows.runs().count();
    assert!(runs > 400, "the array has only {runs} runs");
    let is_shared = |bytes| old_rows.runs().any(|old| Arc::ptr_eq(&old.bytes, bytes));
    let unshared = rows.runs().filter(|run| !is_shared(&run.bytes)).count();
    assert_eq!(unshared, 1, "the edit must copy exactly one run");
}

#[test]
fn repeated_insertions_leave_no_short_runs() {
    for position_of in [|_| 0, |len| len, |len| len / 2, |len: usize| len.min(300)] {
        let mut array = Value::of(Kind::Array);
        for len in 0..3000 {
            array.apply(
                &[],
                Change::Insert(position_of(len), vec![Value::of(Kind::String(b"123456789"))]),
            );
        }
        let bytes = array.node().memory_bytes();
        assert!(bytes < 3000 * 10 * 5 / 4, "3000 elements of 10 bytes take {bytes} bytes");
    }
}

#[test]
fn a_repeated_name_keeps_its_first_position_and_last_value() {
    for members in [1, 20, 500] {
        let others: String = (0..members).map(|it| format!(r#""m{it}":"{:70}","#, "")).collect();
        let value = parse::parse(&format!(r#"{{"a":1,{others}"a":2,"z":3}}"#), None).unwrap();
        assert_eq!(print::text(value.node()), format!(r#"{{"a":2,{others}"z":3}}"#).into_bytes());
        check(value.node());
    }
}
