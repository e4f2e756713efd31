//! Tests lists against a plain model, and checks their memory use.

use proptest::prelude::*;

use super::*;
use crate::listpack::Element;

fn walked(list: &List, range: std::ops::Range<usize>, is_backwards: bool) -> Vec<Vec<u8>> {
    let mut elements = Vec::new();
    list.walk_while(range, is_backwards, |element| {
        elements.push(element.to_vec());
        true
    });
    elements
}

fn stored_bytes(list: &List) -> usize {
    walked(list, 0..list.len(), false).iter().map(|text| Element::of(text).stored_bytes()).sum()
}

#[derive(Clone, Debug)]
enum Edit {
    PushBack(Vec<u8>),
    PushFront(Vec<u8>),
    PopBack,
    PopFront,
    Set(usize, Vec<u8>),
    Insert(usize, Vec<u8>),
    Remove(usize),
    RemoveRange(usize, usize),
    RemoveFirst(Vec<u8>, usize),
    RemoveLast(Vec<u8>, usize),
    PushListpack(Vec<Vec<u8>>),
}

fn text() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        4 => (0u8..4).prop_map(|digit| vec![b'0' + digit]),
        2 => any::<i64>().prop_map(|integer| integer.to_string().into_bytes()),
        2 => (0usize..60).prop_map(|len| vec![b'x'; len]),
        1 => prop_oneof![50usize..120, 4000usize..4200].prop_map(|len| vec![b'y'; len]),
    ]
}

fn edit() -> impl Strategy<Value = Edit> {
    let at = || 0usize..1000;
    prop_oneof![
        6 => text().prop_map(Edit::PushBack),
        6 => text().prop_map(Edit::PushFront),
        2 => Just(Edit::PopBack),
        2 => Just(Edit::PopFront),
        4 => (at(), text()).prop_map(|(at, text)| Edit::Set(at, text)),
        9 => (at(), text()).prop_map(|(at, text)| Edit::Insert(at, text)),
        2 => at().prop_map(Edit::Remove),
        1 => (at(), 0usize..40).prop_map(|(at, count)| Edit::RemoveRange(at, count)),
        1 => (text(), 0usize..5).prop_map(|(text, count)| Edit::RemoveFirst(text, count)),
        1 => (text(), 0usize..5).prop_map(|(text, count)| Edit::RemoveLast(text, count)),
        1 => prop::collection::vec(text(), 0..8).prop_map(Edit::PushListpack),
    ]
}

fn apply(list: &mut List, model: &mut Vec<Vec<u8>>, edit: Edit, limit: Limit) {
    let within = |at: usize| at % model.len().max(1);
    match edit {
        Edit::PushBack(text) => {
            list.push_back(Element::of(&text), limit);
            model.push(text);
        }
        Edit::PushFront(text) => {
            list.push_front(Element::of(&text), limit);
            model.insert(0, text);
        }
        Edit::PopBack => assert_eq!(list.pop_back(|element| element.to_vec()), model.pop()),
        Edit::PopFront => {
            let first = (!model.is_empty()).then(|| model.remove(0));
            assert_eq!(list.pop_front(|element| element.to_vec()), first);
        }
        Edit::Set(at, text) => {
            if !model.is_empty() {
                let at = within(at);
                list.set(at, Element::of(&text), limit);
                model[at] = text;
            }
        }
        Edit::Insert(at, text) => {
            let at = at % (model.len() + 1);
            list.insert(at, Element::of(&text), limit);
            model.insert(at, text);
        }
        Edit::Remove(at) => {
            if !model.is_empty() {
                let at = within(at);
                list.remove_range(at, 1);
                model.remove(at);
            }
            list.remove_range(model.len(), 1);
        }
        Edit::RemoveRange(at, count) => {
            let at = within(at);
            let removed = list.remove_range(at, count);
            let to = (at + count).min(model.len());
            let expected: Vec<_> = model.drain(at..to).collect();
            check(&removed, None);
            assert!(removed.len() <= expected.len());
        }
        Edit::RemoveFirst(text, count) => {
            let mut left = count;
            model.retain(|other| {
                let goes = *other == text && left > 0;
                left -= usize::from(goes);
                !goes
            });
            assert_eq!(list.remove_first(&text, count), count - left);
        }
        Edit::RemoveLast(text, count) => {
            let mut left = count;
            model.reverse();
            model.retain(|other| {
                let goes = *other == text && left > 0;
                left -= usize::from(goes);
                !goes
            });
            model.reverse();
            assert_eq!(list.remove_last(&text, count), count - left);
        }
        Edit::PushListpack(texts) => {
            let bytes = crate::listpack::from_texts(texts.iter().map(Vec::as_slice));
            list.push_listpack(Listpack::new(&bytes), limit);
            model.extend(texts);
        }
    }
}

/// Checks the list's invariants and, if `limit` is given, that each node is within it.
fn check(list: &List, limit: Option<Limit>) {
    let mut allocated = 0;
    for chunk in &list.chunks {
        assert!((1..=CHUNK_NODES_MAX).contains(&chunk.nodes.len()));
        assert_eq!(chunk.len, chunk.nodes.iter().map(Node::len).sum::<usize>());
        for node in chunk.nodes.iter() {
            assert!(node.len() > 0);
            let node = &*node.expanded();
            if let (Node::Packed(packed), Some(limit)) = (node, limit) {
                assert!(limit.admits(packed.view().bytes().len(), node.len()));
            }
            if let Node::Packed(packed) = node {
                let bytes = packed.view().bytes();
                assert_eq!(crate::listpack::validate(bytes), Ok(node.len()));
            }
        }
        allocated += chunk.allocated();
    }
    assert_eq!(list.len, list.chunks.iter().map(|chunk| chunk.len).sum::<usize>());
    assert_eq!(list.allocated, allocated);
    assert_eq!(list.saved_bytes, list.chunks.iter().map(Chunk::saved_bytes).sum::<usize>());
    assert_eq!(list.node_count(), list.nodes().count());
}

fn check_against(list: &List, model: &[Vec<u8>]) {
    assert_eq!((list.len(), list.is_empty()), (model.len(), model.is_empty()));
    assert_eq!(walked(list, 0..list.len(), false), model);
    for start in (0..model.len()).step_by(3) {
        for range in [start..start + 1, start..model.len(), start / 2..start] {
            let expected = &model[range.clone()];
            assert_eq!(walked(list, range.clone(), false), expected);
            assert!(walked(list, range, true).iter().eq(expected.iter().rev()));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn list_behaves_like_a_vector(
        edits in prop::collection::vec(edit(), 0..400),
        later in prop::collection::vec(edit(), 0..40),
        limit in prop_oneof![
            Just(Limit::bytes(100)), Just(Limit::bytes(4096)), Just(Limit::count(1)), Just(Limit::count(5)),
        ],
        depth in 0..3u32,
    ) {
        let limit = limit.compressed_from(depth);
        let (mut list, mut model) = (List::new(), Vec::new());
        let mut has_foreign_nodes = false;
        for edit in edits {
            has_foreign_nodes |= matches!(edit, Edit::PushListpack(_));
            apply(&mut list, &mut model, edit, limit);
            check(&list, (!has_foreign_nodes).then_some(limit));
            let mut ends = list.nodes().take(1).chain(list.nodes().last());
            prop_assert!(ends.all(|end| !end.0.is_compressed()));
        }
        check_against(&list, &model);
        let (mut clone, shared) = (list.clone(), model.clone());
        for edit in later {
            apply(&mut clone, &mut model, edit, limit);
            check(&clone, None);
        }
        check_against(&clone, &model);
        check(&list, None);
        check_against(&list, &shared);
        while list.drop_some(3) {}
        check_against(&clone, &model);
        prop_assert_eq!((list.node_count(), list.is_empty()), (0, true));
    }
}

fn numbered(count: usize, limit: Limit) -> List {
    let mut list = List::new();
    for number in 0..count {
        list.push_back(Element::of(format!("element:{number}").as_bytes()), limit);
    }
    list
}

#[test]
fn chunks_are_split_and_joined() {
    // With one element per node, chunks are split and merged often.
    let limit = Limit::count(1);
    let mut model: Vec<_> =
        (0..2000).map(|number| format!("element:{number}").into_bytes()).collect();
    let mut list = numbered(2000, limit);
    for number in 0..2000usize {
        let at = number * 7919 % (model.len() + 1);
        list.insert(at, Element::Integer(number as i64), limit);
        model.insert(at, number.to_string().into_bytes());
    }
    check(&list, Some(limit));
    check_against(&list, &model);
    assert!(list.chunks.len() > 4000 / CHUNK_NODES_MAX);
    for number in 0..3900usize {
        let at = number * 7919 % model.len();
        list.remove_range(at, 1);
        model.remove(at);
    }
    check(&list, Some(limit));
    check_against(&list, &model);
    assert!(list.chunks.len() <= 6, "{} chunks with 100 nodes", list.chunks.len());
}

#[test]
fn large_list_has_little_memory_overhead() {
    for setting in [-1, -2, -5, 128] {
        let limit = Limit::of_setting(setting);
        let list = numbered(100_000, limit);
        let stored = stored_bytes(&list);
        let spare = list.memory_bytes() as f64 / stored as f64;
        assert!(spare < 1.15, "{spare} for {setting}");
        let mut list = List::new();
        for number in 0..100_000 {
            list.push_front(Element::of(format!("element:{number}").as_bytes()), limit);
        }
        let spare = list.memory_bytes() as f64 / stored as f64;
        assert!(spare < 1.15, "{spare} for {setting}, from the front");
    }
}

/// A list releases memory whether it is drained from one end, thinned out, or trimmed.
#[test]
fn removals_release_memory() {
    let limit = Limit::of_setting(-2);
    let full = numbered(50_000, limit);
    let mut queue = full.clone();
    while queue.len() > 100 {
        queue.pop_front(|_| ());
    }
    check(&queue, Some(limit));
    assert!(queue.memory_bytes() < 20_000, "{}", queue.memory_bytes());
    let mut thinned = full.clone();
    let mut number = 0;
    while thinned.len() > 5000 {
        number += 7919;
        thinned.remove_range(number % thinned.len(), 1);
    }
    check(&thinned, Some(limit));
    assert!(thinned.memory_bytes() < full.memory_bytes() / 2);
    let mut trimmed = full.clone();
    let removed = trimmed.remove_range(10, 49_000);
    check(&trimmed, Some(limit));
    check(&removed, Some(limit));
    assert_eq!(trimmed.len(), 1000);
    assert!(removed.len() > 47_000 && trimmed.memory_bytes() < 40_000);
}

#[test]
fn worst_case_inserts_do_not_fragment_nodes() {
    let limit = Limit::of_setting(-2);
    let mut list = numbered(20_000, limit);
    // Always insert after the first element of the second node.
    for number in 0..20_000 {
        let first = list.chunks[0].nodes[0].len();
        list.insert(first + 1, Element::Integer(number), limit);
    }
    check(&list, Some(limit));
    let stored = stored_bytes(&list);
    assert!(list.node_count() < 3 * stored / 8192, "{} nodes", list.node_count());
    assert!(list.memory_bytes() < 2 * stored, "{} for {stored}", list.memory_bytes());
}

#[test]
fn oversized_element_gets_a_plain_node() {
    let limit = Limit::of_setting(-1);
    let large = vec![b'x'; 5000];
    let mut list = numbered(10, limit);
    list.insert(5, Element::Bytes(&large), limit);
    assert_eq!(list.node_count(), 3);
    assert!(matches!(list.nodes().nth(1), Some(StoredNode(Node::Plain(text))) if **text == large));
    assert!(list.only_listpack().is_none());
    list.set(5, Element::Bytes(b"small"), limit);
    assert_eq!(walked(&list, 5..6, false), [b"small"]);
    list.set(5, Element::Bytes(&large), limit);
    list.set(5, Element::Bytes(&[b'y'; 6000]), limit);
    assert_eq!(walked(&list, 5..6, false), [[b'y'; 6000]]);
    check(&list, Some(limit));
    assert_eq!(list.remove_last(&[b'y'; 6000], 1), 1);
    assert_eq!(list.len(), 10);
    let one = numbered(10, limit);
    assert_eq!(one.only_listpack().map(Listpack::len), Some(10));
}

#[test]
fn list_is_freed_incrementally() {
    let mut list = numbered(3000, Limit::count(1));
    let mut steps = 1;
    while list.drop_some(100) {
        steps += 1;
    }
    assert_eq!((steps, list.memory_bytes()), (24, 0));
}

#[test]
fn all_nodes_beyond_the_depth_are_compressed_after_any_edit() {
    let limit = Limit::bytes(1000).compressed_from(2);
    let long = [b'x'; 300];
    let mut list = numbered(3000, limit);
    (0..20).for_each(|_| list.push_front(Element::Bytes(&long), limit));
    for number in 0..200 {
        list.insert(number * 7919 % list.len(), Element::Bytes(&long), limit);
        list.set(number * 104_729 % list.len(), Element::Bytes(&long), limit);
    }
    assert_eq!(list.remove_first(b"element:1500", 1), 1);
    check(&list, Some(limit));
    let count = list.node_count();
    for (number, StoredNode(node)) in list.nodes().enumerate() {
        let mut compressed = node.clone();
        compressed.compress();
        let is_inner = (2..count - 2).contains(&number);
        assert_eq!(node.is_compressed(), is_inner && compressed.is_compressed(), "node {number}");
    }
    assert!(list.memory_bytes() < list.expanded_bytes() / 2);
}
