//! A linearizability checker for one tag, modelled as a register that holds a manifest or nothing.
//!
//! It uses Wing and Gong's backtracking search with Lowe's memoization. It does not rely on the registry's revisions.

use std::collections::HashSet;

/// A number that identifies a manifest, or 0 for an absent tag.
pub(super) type Value = u32;

#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) begin: u64,
    /// `None` if the outcome is unknown.
    pub(super) end: Option<u64>,
    pub(super) precondition: Precondition,
    pub(super) effect: Effect,
}

/// The values that the register may hold just before an operation.
#[derive(Clone, Debug)]
pub(super) enum Precondition {
    Any,
    OneOf(Vec<Value>),
    Not(Value),
}

/// How an operation changes the register.
#[derive(Clone, Debug)]
pub(super) enum Effect {
    Read,
    Set(Value),
    /// Empties the register if it holds this value.
    Clear(Value),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Linearization {
    Found,
    /// Holds the index of the operation that blocked the longest valid prefix, and the register's value there.
    Impossible(usize, Value),
    /// The search reached [`TRIES_MAX`].
    Unknown,
}

/// Maximum number of search states to visit.
const TRIES_MAX: usize = 200_000;

struct Search<'a> {
    /// Sorted by start time.
    operations: &'a [Operation],
    done: Vec<bool>,
    /// Completed operations that are not linearized yet.
    remaining: usize,
    visited: HashSet<(Vec<u64>, Value)>,
    /// The deepest point reached: remaining operations, blocking operation, and register value.
    best: (usize, usize, Value),
    gave_up: bool,
}

/// Searches for a linearization. `operations` must be sorted by start time. The register starts empty.
pub(super) fn linearize(operations: &[Operation]) -> Linearization {
    let remaining = operations.iter().filter(|operation| operation.end.is_some()).count();
    let done = vec![false; operations.len()];
    let mut search =
        Search { operations, done, remaining, visited: HashSet::new(), best: (usize::MAX, 0, 0), gave_up: false };
    if search.explore(0) {
        Linearization::Found
    } else if search.gave_up {
        Linearization::Unknown
    } else {
        Linearization::Impossible(search.best.1, search.best.2)
    }
}

impl Operation {
    /// The register's value after this operation, or `None` if its precondition fails.
    fn after(&self, value: Value) -> Option<Value> {
        let fits = match &self.precondition {
            Precondition::Any => true,
            Precondition::OneOf(values) => values.contains(&value),
            Precondition::Not(other) => value != *other,
        };
        fits.then_some(match self.effect {
            Effect::Read => value,
            Effect::Set(new) => new,
            Effect::Clear(old) if old == value => 0,
            Effect::Clear(_) => value,
        })
    }
}

impl Search<'_> {
    fn bits(&self) -> Vec<u64> {
        self.done.chunks(64).map(|bits| bits.iter().fold(0, |packed, bit| (packed << 1) | u64::from(*bit))).collect()
    }

    /// The pending operation that ends first. The next linearized operation must have started before then.
    fn first_to_end(&self) -> Option<usize> {
        let open = (0..self.operations.len()).filter(|index| !self.done[*index]);
        open.filter(|index| self.operations[*index].end.is_some()).min_by_key(|index| self.operations[*index].end)
    }

    /// The operations that can be linearized next.
    fn candidates(&self) -> Vec<usize> {
        let end = self.first_to_end().and_then(|index| self.operations[index].end).unwrap_or(0);
        let started = self.operations.partition_point(|operation| operation.begin <= end);
        (0..started).filter(|index| !self.done[*index]).collect()
    }

    fn explore(&mut self, value: Value) -> bool {
        // Linearize matching reads greedily, because they never affect other operations. This does not extend to a
        // delete that is a no-op now, which could have an effect later.
        let mut reads = Vec::new();
        loop {
            let fits = |index: &usize| {
                let operation = &self.operations[*index];
                matches!(operation.effect, Effect::Read) && operation.end.is_some() && operation.after(value).is_some()
            };
            let Some(index) = self.candidates().into_iter().find(fits) else { break };
            self.done[index] = true;
            self.remaining -= 1;
            reads.push(index);
        }
        let is_found = self.remaining == 0 || self.branch(value);
        if !is_found {
            self.remaining += reads.len();
            reads.into_iter().for_each(|index| self.done[index] = false);
        }
        is_found
    }

    fn branch(&mut self, value: Value) -> bool {
        if !self.visited.insert((self.bits(), value)) {
            return false;
        }
        if self.visited.len() > TRIES_MAX {
            self.gave_up = true;
            return false;
        }
        if self.remaining < self.best.0 {
            self.best = (self.remaining, self.first_to_end().unwrap_or(0), value);
        }
        for index in self.candidates().into_iter().filter(|index| self.operations[*index].end.is_some()) {
            for (before, value) in self.enabling_prefixes(index, value) {
                let Some(after) = self.operations[index].after(value) else { continue };
                for index in before.iter().chain([&index]) {
                    self.done[*index] = true;
                }
                self.remaining -= 1;
                if self.explore(after) {
                    return true;
                }
                for index in before.iter().chain([&index]) {
                    self.done[*index] = false;
                }
                self.remaining += 1;
                if self.gave_up {
                    return false;
                }
            }
        }
        false
    }

    /// Returns each sequence of unknown operations that could directly precede operation `index`, with the resulting
    /// value.
    ///
    /// An unknown operation is only applied when needed, since it could also happen later or never. The exception is a
    /// conditional one whose expected value is about to be overwritten.
    fn enabling_prefixes(&self, index: usize, value: Value) -> Vec<(Vec<usize>, Value)> {
        let operation = &self.operations[index];
        let mut prefixes = Vec::new();
        if operation.after(value).is_some() {
            prefixes.push((Vec::new(), value));
        }
        let needs = |observed: Value| match operation.effect {
            // A delete has an effect only if its value was written first.
            Effect::Clear(old) => observed == old && value != old,
            _ => operation.after(value).is_none() && operation.after(observed).is_some(),
        };
        let is_last_chance = |unknown: &Operation, observed: Value| {
            !matches!(unknown.precondition, Precondition::Any)
                && operation.after(value).is_some_and(|after| after != value)
                && operation.after(observed).is_some()
        };
        let end = operation.end.unwrap_or(u64::MAX);
        let open = |index: &usize| {
            let unknown = &self.operations[*index];
            unknown.end.is_none() && unknown.begin <= end && !self.done[*index]
        };
        let unknown: Vec<usize> = (0..self.operations.len()).filter(open).collect();
        for last in &unknown {
            match self.operations[*last].after(value) {
                Some(observed) if needs(observed) || is_last_chance(&self.operations[*last], observed) => {
                    prefixes.push((vec![*last], observed));
                }
                Some(_) if !matches!(self.operations[*last].effect, Effect::Clear(old) if old != value) => {}
                // Another unknown operation may have satisfied its precondition, or written the value that it deletes.
                _ => {
                    for first in unknown.iter().filter(|first| *first != last) {
                        let between = self.operations[*first].after(value);
                        let observed = between.and_then(|between| self.operations[*last].after(between));
                        prefixes.extend(
                            observed
                                .filter(|observed| Some(*observed) != between && needs(*observed))
                                .map(|observed| (vec![*first, *last], observed)),
                        );
                    }
                }
            }
        }
        prefixes
    }
}

#[cfg(test)]
mod test {
    use super::{Effect, Linearization, Operation, Precondition, linearize};

    fn at(begin: u64, end: impl Into<Option<u64>>, precondition: Precondition, effect: Effect) -> Operation {
        Operation { begin, end: end.into(), precondition, effect }
    }

    fn put(begin: u64, end: impl Into<Option<u64>>, value: u32) -> Operation {
        at(begin, end, Precondition::Any, Effect::Set(value))
    }

    fn read(begin: u64, end: u64, value: u32) -> Operation {
        at(begin, end, Precondition::OneOf(vec![value]), Effect::Read)
    }

    #[test]
    fn sequential_operations_have_one_order() {
        assert_eq!(linearize(&[read(0, 1, 0), put(2, 3, 7), read(4, 5, 7)]), Linearization::Found);
        assert_eq!(
            linearize(&[put(0, 1, 7), put(2, 3, 8), read(4, 5, 7)]),
            Linearization::Impossible(2, 8),
            "a stale read"
        );
        assert_eq!(linearize(&[put(0, 1, 7), read(2, 3, 0)]), Linearization::Impossible(1, 7), "a lost write");
        assert_eq!(
            linearize(&[read(0, 1, 7), put(2, 3, 7)]),
            Linearization::Impossible(0, 0),
            "read before it was written"
        );
    }

    #[test]
    fn readers_must_agree_on_order_of_concurrent_writes() {
        let both = [put(0, 9, 7), put(1, 9, 8)];
        for last in [7, 8] {
            assert_eq!(linearize(&[both[0].clone(), both[1].clone(), read(10, 11, last)]), Linearization::Found);
        }
        let [one, other] = both;
        let back = [one, other, read(10, 11, 7), read(12, 13, 8)];
        assert!(matches!(linearize(&back), Linearization::Impossible(..)), "no write separates the two reads");
    }

    /// The put moves the tag before its old manifest is deleted.
    #[test]
    fn unknown_conditional_put_may_precede_delete() {
        let unknown = at(2, None, Precondition::OneOf(vec![7]), Effect::Set(8));
        let delete = at(4, 5, Precondition::Any, Effect::Clear(7));
        assert_eq!(linearize(&[put(0, 1, 7), unknown.clone(), delete.clone(), read(6, 7, 8)]), Linearization::Found);
        assert_eq!(
            linearize(&[put(0, 1, 7), unknown, delete.clone(), read(6, 7, 0)]),
            Linearization::Found,
            "the put may also have failed"
        );
        let late = at(6, None, Precondition::OneOf(vec![7]), Effect::Set(8));
        assert!(
            matches!(linearize(&[put(0, 1, 7), delete, late, read(8, 9, 8)]), Linearization::Impossible(..)),
            "the put started after its expected value was deleted"
        );
    }

    #[test]
    fn unknown_delete_may_clear_the_value_of_an_unknown_put() {
        let delete = |value| at(3, None, Precondition::Any, Effect::Clear(value));
        let history = |deleted| [put(0, 1, 7), put(2, None, 8), delete(deleted), read(4, 5, 0)];
        assert_eq!(linearize(&history(8)), Linearization::Found);
        assert_eq!(linearize(&history(9)), Linearization::Impossible(3, 7), "nothing deletes 7 or 8");
    }

    #[test]
    fn only_one_conditional_put_wins() {
        let put_if = |value| at(2, 9, Precondition::OneOf(vec![7]), Effect::Set(value));
        assert!(matches!(linearize(&[put(0, 1, 7), put_if(8), put_if(9)]), Linearization::Impossible(..)));
        let refused = at(2, 9, Precondition::OneOf(vec![8]), Effect::Read);
        assert_eq!(linearize(&[put(0, 1, 7), put_if(8), refused]), Linearization::Found);
    }

    #[test]
    fn manifest_delete_clears_its_tag() {
        let delete = at(2, 3, Precondition::Any, Effect::Clear(7));
        assert_eq!(linearize(&[put(0, 1, 7), delete.clone(), read(4, 5, 0)]), Linearization::Found);
        assert!(matches!(linearize(&[put(0, 1, 7), delete.clone(), read(4, 5, 7)]), Linearization::Impossible(..)));
        assert_eq!(linearize(&[put(0, 1, 8), delete, read(4, 5, 8)]), Linearization::Found);
        // The delete starts while the register still holds another value.
        let meanwhile = at(3, 6, Precondition::Any, Effect::Clear(8));
        assert_eq!(linearize(&[put(0, 1, 7), put(2, 5, 8), meanwhile, read(7, 8, 0)]), Linearization::Found);
        let again = [put(0, 1, 7), put(2, 9, 7), put(3, 5, 8), read(10, 11, 7)];
        assert_eq!(linearize(&again), Linearization::Found, "a put of the current value may be linearized later");
        let absent = at(2, 3, Precondition::Not(7), Effect::Read);
        assert!(matches!(linearize(&[put(0, 1, 7), absent]), Linearization::Impossible(..)));
    }

    #[test]
    fn unknown_write_applies_at_most_once_after_its_start() {
        let unknown = put(2, None, 8);
        assert_eq!(linearize(&[put(0, 1, 7), unknown.clone(), read(4, 5, 7), read(90, 91, 8)]), Linearization::Found);
        let twice = [put(0, 1, 7), unknown.clone(), read(4, 5, 8), put(6, 7, 9), read(8, 9, 8)];
        assert!(matches!(linearize(&twice), Linearization::Impossible(..)));
        assert!(
            matches!(linearize(&[put(0, 1, 7), read(1, 1, 8), unknown]), Linearization::Impossible(..)),
            "the read ended before the put started"
        );
    }

    /// Generates 2,000 operations with about ten concurrent clients and a few dozen unknown outcomes. Checks that
    /// history, and a copy with one wrong read.
    #[test]
    #[ignore = "runs by area"]
    fn handles_long_history_with_unknown_outcomes() {
        let mut random = tests::content::Random::new(7);
        let (mut operations, mut value) = (Vec::new(), 0);
        for number in 0..2_000_u32 {
            let at = u64::from(number) * 10;
            let (begin, end) = (at - random.below(at.min(50) + 1), at + 1 + random.below(50));
            if random.below(3) == 0 {
                let is_unknown = random.below(20) == 0;
                if !is_unknown || random.below(2) == 0 {
                    value = number + 1;
                }
                operations.push(put(begin, (!is_unknown).then_some(end), number + 1));
            } else {
                operations.push(read(begin, end, value));
            }
        }
        let wrong =
            operations.iter().position(|operation| matches!(operation.effect, Effect::Read)).map(|first| first + 900);
        let mut corrupted = operations.clone();
        corrupted[wrong.expect("there are reads")] = read(9_000, 9_001, 3);
        for (mut operations, is_linearizable) in [(operations, true), (corrupted, false)] {
            operations.sort_by_key(|operation| operation.begin);
            assert_eq!(linearize(&operations) == Linearization::Found, is_linearizable);
        }
    }
}
