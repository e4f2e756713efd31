//! The values and rows that queries return.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use ringfort_resp::Reply;
use ringfort_resp::text::number::parse_double;
use ringfort_resp::text::printf;

#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    /// Unlike a null, a missing value is left out of a reply.
    #[default]
    Missing,
    Null,
    Number(f64),
    Text(Arc<[u8]>),
    List(Vec<Value>),
}

/// A document or group on its way through a query.
#[derive(Clone, Debug, Default)]
pub struct Row {
    pub key: Arc<[u8]>,
    /// The document's number, which breaks ties.
    pub number: u32,
    /// The values of the request's columns.
    pub values: Vec<Value>,
    /// Further values, whose names the request does not know in advance.
    pub fields: Vec<(Arc<[u8]>, Value)>,
}

/// The values that a step reads: those of a [`Row`], or of a document in the index's columns.
pub trait Cells {
    /// Returns a missing value for a column that does not exist.
    fn cell(&self, column: usize) -> &Value;
}

impl Cells for Row {
    #[inline]
    fn cell(&self, column: usize) -> &Value {
        self.get(column)
    }
}

/// What one index contributes to a reply.
#[derive(Debug, Default)]
pub struct Part {
    /// The number of matches, including those that are not in `rows`.
    pub total: u64,
    pub rows: Vec<Row>,
}

impl Value {
    pub fn text(bytes: impl AsRef<[u8]>) -> Value {
        Value::Text(bytes.as_ref().into())
    }

    pub fn boolean(is_true: bool) -> Value {
        Value::Number(u8::from(is_true).into())
    }

    pub fn is_absent(&self) -> bool {
        matches!(self, Value::Missing | Value::Null)
    }

    pub fn is_true(&self) -> bool {
        match self {
            Value::Missing | Value::Null => false,
            Value::Number(number) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::List(items) => !items.is_empty(),
        }
    }

    pub fn to_number(&self) -> Option<f64> {
        match self {
            Value::Number(number) => Some(*number),
            Value::Text(text) => parse_double(text),
            _ => None,
        }
    }

    pub fn to_text(&self) -> Cow<'_, [u8]> {
        match self {
            Value::Number(number) => format_number(*number).into_bytes().into(),
            Value::Text(text) => Cow::Borrowed(text),
            _ => Cow::Borrowed(b""),
        }
    }

    /// Returns a list's items, nothing for an absent value, and otherwise the value itself.
    #[inline]
    pub fn items(&self) -> &[Value] {
        match self {
            Value::Missing | Value::Null => &[],
            Value::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    pub fn memory_bytes(&self) -> usize {
        size_of::<Value>()
            + match self {
                Value::Text(text) => text.len(),
                Value::List(items) => items.iter().map(Value::memory_bytes).sum(),
                _ => 0,
            }
    }

    /// A total order: null, then numbers, texts, lists and missing values.
    pub fn compare(&self, other: &Value) -> Ordering {
        let rank = |value: &Value| match value {
            Value::Null => 0,
            Value::Number(number) => 1 + u8::from(number.is_nan()),
            Value::Text(_) => 3,
            Value::List(_) => 4,
            Value::Missing => 5,
        };
        let within_type = match (self, other) {
            (Value::Number(one), Value::Number(other)) => one.partial_cmp(other),
            (Value::Text(one), Value::Text(other)) => Some(one.cmp(other)),
            (Value::List(one), Value::List(other)) => {
                let mut orders = one.iter().zip(other).map(|(one, other)| one.compare(other));
                orders.find(|it| it.is_ne()).or(Some(one.len().cmp(&other.len())))
            }
            _ => None,
        };
        within_type.unwrap_or_else(|| rank(self).cmp(&rank(other)))
    }

    /// The order of SORTBY, in which missing values come last in both directions.
    #[inline]
    pub fn sort_order(&self, other: &Value, is_descending: bool) -> Ordering {
        let order = match (self, other) {
            (Value::Number(one), Value::Number(other)) if one < other => Ordering::Less,
            (Value::Number(one), Value::Number(other)) if one > other => Ordering::Greater,
            (Value::Text(one), Value::Text(other)) => one.cmp(other),
            (Value::Missing, _) | (_, Value::Missing) => return self.compare(other),
            _ => self.compare(other),
        };
        if is_descending { order.reverse() } else { order }
    }

    /// Appends bytes that are equal exactly for values that belong to the same group.
    #[inline]
    pub fn write_identity(&self, out: &mut Vec<u8>) {
        let mut head = |kind: u8, word: u64| {
            out.push(kind);
            out.extend(word.to_le_bytes());
        };
        match self {
            Value::Missing | Value::Null => head(0, 0),
            Value::Number(number) => head(1, (number + 0.0).to_bits()),
            Value::Text(text) => {
                head(2, text.len() as u64);
                out.extend_from_slice(text);
            }
            Value::List(items) => {
                head(3, items.len() as u64);
                items.iter().for_each(|item| item.write_identity(out));
            }
        }
    }

    pub fn write(&self, reply: &mut Reply) {
        match self {
            Value::Missing | Value::Null => reply.null(),
            Value::List(items) => reply.array_of(items, |reply, item| item.write(reply)),
            _ => reply.bulk(&self.to_text()),
        }
    }
}

fn format_number(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        (number as i64).to_string()
    } else if number.is_nan() {
        "nan".to_owned()
    } else {
        printf::general(number, 12)
    }
}

impl Row {
    pub fn of(values: Vec<Value>) -> Row {
        Row { values, ..Row::default() }
    }

    #[inline]
    pub fn get(&self, column: usize) -> &Value {
        self.values.get(column).unwrap_or(&Value::Missing)
    }

    pub fn number_at(&self, column: usize) -> f64 {
        self.get(column).to_number().unwrap_or(0.0)
    }

    pub fn set(&mut self, column: usize, value: Value) {
        if self.values.len() <= column {
            self.values.resize(column + 1, Value::Missing);
        }
        self.values[column] = value;
    }

    /// The order of rows that are otherwise equal.
    pub fn tie_order(&self, other: &Row) -> Ordering {
        self.number.cmp(&other.number).then_with(|| self.key.cmp(&other.key))
    }

    pub fn memory_bytes(&self) -> usize {
        let fields = self.fields.iter().map(|(name, value)| 48 + name.len() + value.memory_bytes());
        100 + self.key.len()
            + fields.chain(self.values.iter().map(Value::memory_bytes)).sum::<usize>()
    }
}
