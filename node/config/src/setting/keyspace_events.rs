//! `notify-keyspace-events`: which classes of events are published, and on which channels.

use ringfort_core::keyspace::notify::EventClasses;

use crate::directive::{Reason, RewriteLine, Setting, ValueSyntax};

impl Setting for EventClasses {
    fn parse(_: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        let classes = std::str::from_utf8(&words[0]).ok().and_then(EventClasses::parse);
        Ok(classes.ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")?)
    }

    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        let mut letters = self.letters().into_bytes();
        // Redis omits these when `A` is set, and clients compare against its output.
        if self.contains(Self::ALL) {
            letters.retain(|letter| !b"anoc".contains(letter));
        }
        letters
    }

    fn lines(&self, _: &ValueSyntax, name: &str, default: &Self) -> Vec<RewriteLine> {
        vec![RewriteLine::quoted(name, self.letters().as_bytes(), self != default)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(written: &str, shown: &str) {
        let none = EventClasses::default();
        let events =
            <EventClasses as Setting>::parse(&none, &ValueSyntax::Own, &[written.into()]).unwrap();
        assert_eq!(String::from_utf8(events.show(&ValueSyntax::Own)).unwrap(), shown);
    }

    #[test]
    fn letters_are_shown_in_redis_order() {
        check("", "");
        check("KEA", "AKE");
        check("g$lshzxetdKE", "AKE");
        check("KEAmnd", "AKEm");
        check("Knx", "xnK");
        check("KEAocnm", "AKEm");
        check("EdaocnmK", "danocKEm");
        check("Emlg", "glEm");
    }

    #[test]
    fn rewrite_keeps_flag_n_together_with_flag_a() {
        let none = EventClasses::default();
        let events = EventClasses::ALL | EventClasses::NEW;
        let lines = events.lines(&ValueSyntax::Own, "notify-keyspace-events", &none);
        assert_eq!(lines, [RewriteLine::new("notify-keyspace-events", b"\"An\"", true)]);
    }

    #[test]
    fn unknown_letters_are_refused() {
        let none = EventClasses::default();
        assert!(
            <EventClasses as Setting>::parse(&none, &ValueSyntax::Own, &[b"Kq".to_vec()]).is_err()
        );
    }
}
