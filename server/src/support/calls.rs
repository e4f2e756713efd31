//! Numbered one-shot waits with optional deadlines. A task awaits one, and other code on the same
//! worker completes it by its number.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// A worker's pending calls whose results have type `T`.
pub struct Calls<T = ()> {
    next: u64,
    waiting: HashMap<u64, Rc<RefCell<Call<T>>>>,
    /// The deadlines in monotonic microseconds, each with its call's number.
    limits: BTreeSet<(u64, u64)>,
}

struct Call<T> {
    outcome: Poll<Option<T>>,
    waker: Option<Waker>,
    limit_us: Option<u64>,
    /// See [`Calls::end_only_if`].
    may_end: Option<Box<dyn Fn() -> bool>>,
}

/// A future for the result of a call, which is `None` if its deadline has passed.
pub struct Answer<T = ()>(Rc<RefCell<Call<T>>>);

impl<T> Default for Calls<T> {
    fn default() -> Self {
        Calls { next: 0, waiting: HashMap::new(), limits: BTreeSet::new() }
    }
}

impl<T> Calls<T> {
    /// Creates a call. Returns its number, which is never 0, and a future for its result.
    pub fn expect(&mut self) -> (u64, Answer<T>) {
        self.next += 1;
        let call = Call { outcome: Poll::Pending, waker: None, limit_us: None, may_end: None };
        let call = Rc::new(RefCell::new(call));
        self.waiting.insert(self.next, Rc::clone(&call));
        (self.next, Answer(call))
    }

    /// Completes call `number` with `result` and wakes its task. Does nothing if it is no longer
    /// pending, or if its [condition](Calls::end_only_if) refuses.
    pub fn finish(&mut self, number: u64, result: T) {
        self.end(number, Some(result));
    }

    /// Like [`Calls::finish`]. Returns `false` if the call's [condition](Calls::end_only_if) has
    /// refused.
    pub(crate) fn try_finish(&mut self, number: u64, result: T) -> bool {
        self.end(number, Some(result))
    }

    /// Lets `may_end` decide whether call `number` ends, at the moment when it is finished or times
    /// out. If it returns false, the call stays pending.
    ///
    /// This is for a wait that another worker can end too. If the woken task decided later, that
    /// worker could still win after the call has ended.
    pub fn end_only_if(&mut self, number: u64, may_end: impl Fn() -> bool + 'static) {
        if let Some(call) = self.waiting.get(&number) {
            call.borrow_mut().may_end = Some(Box::new(may_end));
        }
    }

    /// Cancels call `number`, because no task waits for it any more.
    pub fn forget(&mut self, number: u64) {
        self.take(number);
    }

    pub(crate) fn is_pending(&self, number: u64) -> bool {
        self.waiting.contains_key(&number)
    }

    /// Sets the deadline of call `number`, in monotonic microseconds. Call this at most once per
    /// call.
    pub fn limit(&mut self, number: u64, limit_us: u64) {
        if let Some(call) = self.waiting.get(&number) {
            call.borrow_mut().limit_us = Some(limit_us);
            self.limits.insert((limit_us, number));
        }
    }

    /// Returns the earliest deadline of any pending call, in monotonic microseconds.
    #[inline]
    pub(crate) fn next_limit_us(&self) -> Option<u64> {
        self.limits.first().map(|(limit_us, _)| *limit_us)
    }

    /// Ends the calls whose deadline has passed, and wakes their tasks.
    #[inline]
    pub(crate) fn finish_due(&mut self, now_us: u64) {
        while let Some(&(limit_us, number)) = self.limits.first()
            && limit_us <= now_us
        {
            self.limits.pop_first();
            self.end(number, None);
        }
    }

    /// Returns `false` if the call's condition has refused.
    fn end(&mut self, number: u64, outcome: Option<T>) -> bool {
        let Some(call) = self.waiting.get(&number) else { return true };
        if call.borrow().may_end.as_ref().is_some_and(|may_end| !may_end()) {
            return false;
        }
        let call = self.take(number).expect("the call is pending");
        let mut call = call.borrow_mut();
        call.outcome = Poll::Ready(outcome);
        if let Some(waker) = call.waker.take() {
            waker.wake();
        }
        true
    }

    fn take(&mut self, number: u64) -> Option<Rc<RefCell<Call<T>>>> {
        let call = self.waiting.remove(&number)?;
        if let Some(limit_us) = call.borrow().limit_us {
            self.limits.remove(&(limit_us, number));
        }
        Some(call)
    }
}

impl<T> Future for Answer<T> {
    type Output = Option<T>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        let mut call = self.0.borrow_mut();
        if call.outcome.is_pending() {
            call.waker = Some(context.waker().clone());
        }
        std::mem::replace(&mut call.outcome, Poll::Pending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_time_out_in_deadline_order() {
        let mut calls = Calls::default();
        let numbers: Vec<u64> = (0..4).map(|_| calls.expect().0).collect();
        for (number, limit_us) in numbers.iter().zip([30, 10, 20, 10]) {
            calls.limit(*number, limit_us);
        }
        // This call completes before its deadline.
        calls.finish(numbers[1], ());
        assert_eq!(calls.next_limit_us(), Some(10));
        calls.finish_due(25);
        assert_eq!(calls.waiting.keys().collect::<Vec<_>>(), [&numbers[0]]);
        assert_eq!(calls.next_limit_us(), Some(30));
        calls.forget(numbers[0]);
        assert_eq!(calls.next_limit_us(), None);
    }

    #[test]
    fn a_condition_decides_whether_a_call_completes() {
        for is_allowed in [false, true] {
            let mut calls = Calls::default();
            let (finished, finished_answer) = calls.expect();
            let (timed, timed_answer) = calls.expect();
            calls.end_only_if(finished, move || is_allowed);
            calls.end_only_if(timed, move || is_allowed);
            calls.limit(timed, 10);
            assert_eq!(calls.try_finish(finished, ()), is_allowed);
            calls.finish_due(10);
            assert_eq!(finished_answer.0.borrow().outcome.is_ready(), is_allowed);
            assert_eq!(timed_answer.0.borrow().outcome.is_ready(), is_allowed);
            assert_eq!(calls.next_limit_us(), None);
            // A refused timeout must not make the call seem to have ended.
            assert_eq!(calls.try_finish(timed, ()), is_allowed);
        }
    }
}
