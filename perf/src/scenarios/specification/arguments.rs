//! A command line of memtier_benchmark, whose options can be read and replaced.

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arguments(Vec<String>);

/// The names of one option.
pub type Names = &'static [&'static str];

pub const REQUESTS: Names = &["-n", "--requests"];
pub const TEST_TIME: Names = &["--test-time"];
pub const KEY_MAXIMUM: Names = &["--key-maximum"];
pub const KEY_MINIMUM: Names = &["--key-minimum"];
pub const PIPELINE: Names = &["--pipeline"];
pub const DATA_SIZE: Names = &["-d", "--data-size"];
pub const CLIENTS: Names = &["-c", "--clients"];
pub const THREADS: Names = &["-t", "--threads"];

impl Arguments {
    /// Splits `line` as a shell does. Returns `None` if a quote is not closed.
    pub fn parse(line: &str) -> Option<Arguments> {
        let mut words = Vec::new();
        for word in shlex::split(line)? {
            match word.split_once('=').filter(|(name, _)| name.starts_with("--")) {
                Some((name, value)) => words.extend([name.to_owned(), value.to_owned()]),
                None => words.push(word),
            }
        }
        Some(Arguments(words))
    }

    pub fn words(&self) -> &[String] {
        &self.0
    }

    /// Returns the option's last value, which is the one that counts.
    pub fn text(&self, names: Names) -> Option<&str> {
        let at = self.0.iter().rposition(|word| names.contains(&word.as_str()))?;
        self.0.get(at + 1).map(String::as_str)
    }

    pub fn number(&self, names: Names) -> Option<u64> {
        self.text(names)?.parse().ok()
    }

    pub fn remove(&mut self, names: Names) {
        while let Some(at) = self.0.iter().position(|word| names.contains(&word.as_str())) {
            self.0.drain(at..self.0.len().min(at + 2));
        }
    }

    pub fn set(&mut self, names: Names, value: u64) {
        self.remove(names);
        self.0.extend([names[0].to_owned(), value.to_string()]);
    }

    /// Divides the option's value, if it has one.
    pub fn divide(&mut self, names: Names, divisor: u64) {
        if let Some(value) = self.number(names) {
            self.set(names, value.div_ceil(divisor));
        }
    }

    pub fn connections(&self) -> u64 {
        self.number(CLIENTS).unwrap_or(50) * self.number(THREADS).unwrap_or(4)
    }

    /// Estimates the bytes of the values in one request.
    pub fn value_bytes(&self) -> u64 {
        let values = self.0.iter().map(|word| word.matches("__data__").count()).max();
        self.number(DATA_SIZE).unwrap_or(32) * values.unwrap_or(0).max(1) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_found_in_every_spelling() {
        let line = r#""-c" "2" --threads=3 --command="HSET __key__ a=1 __data__ b __data__" -d 10"#;
        let mut arguments = Arguments::parse(line).unwrap();
        assert_eq!((arguments.connections(), arguments.value_bytes()), (6, 20));
        arguments.divide(THREADS, 2);
        arguments.remove(CLIENTS);
        let words = ["--command", "HSET __key__ a=1 __data__ b __data__", "-d", "10", "-t", "2"];
        assert_eq!(arguments.words(), words);
        assert_eq!(Arguments::parse("--command 'GET"), None);
    }
}
