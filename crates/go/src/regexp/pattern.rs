//! Regular expressions that clients send: in filters, selectors, events and prepared queries. All
//! patterns of a request share one budget of memory and work.
//!
//! The `regex` crate limits each pattern alone, and grows caches per thread while it matches. Its
//! PikeVM, which is used here, needs an amount of memory that is known once a pattern is compiled.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{self, NFA, State, WhichCaptures};
use regex_automata::util::syntax;

use remora_model::limits;

use super::BadRegex;
use super::translate::translate;

/// Why a pattern is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error(transparent)]
    Syntax(#[from] BadRegex),
    #[error("expression too large: it has {len} bytes, at most {max} are allowed")]
    TooLong { len: usize, max: usize },
    #[error("expression nests too deeply: at most {0} levels of groups are allowed")]
    TooDeep(u32),
    #[error("expression too large: at most {0} bytes are allowed once it is compiled")]
    TooLarge(usize),
    #[error("the regular expressions need more than {0} bytes together once they are compiled")]
    OverBudget(usize),
    #[error("at most {0} Unicode or negated classes are allowed in case-insensitive expressions")]
    TooManyFolds(usize),
}

/// The memory and the work that the patterns of one request may use together.
#[derive(Debug)]
pub struct PatternBudget {
    max_bytes: usize,
    bytes: usize,
    max_folds: usize,
    folds: usize,
    is_exceeded: bool,
    /// The matching steps that are left, shared with the patterns.
    steps: Arc<AtomicU64>,
}

/// A compiled pattern.
#[derive(Debug)]
pub struct Pattern {
    vm: PikeVM,
    /// Allocated by the first match.
    cache: Mutex<Option<Box<Cache>>>,
    /// The maximum steps for one byte of text.
    width: u64,
    steps: Arc<AtomicU64>,
    has_new_syntax: bool,
}

impl Default for PatternBudget {
    /// Returns the budget of a request, without a limit on matching.
    fn default() -> PatternBudget {
        PatternBudget::new(limits::PATTERN_BUDGET, u64::MAX)
    }
}

impl PatternBudget {
    /// Returns a budget of memory and matching steps. Results of [`Pattern::matches`] are only
    /// valid while [`PatternBudget::has_steps`] holds.
    pub fn new(max_bytes: usize, max_steps: u64) -> PatternBudget {
        let steps = Arc::new(AtomicU64::new(max_steps.saturating_add(1)));
        PatternBudget {
            max_bytes,
            bytes: 0,
            max_folds: limits::PATTERN_FOLDS,
            folds: 0,
            is_exceeded: false,
            steps,
        }
    }

    /// Compiles a pattern for [`Pattern::matches`].
    pub fn compile(&mut self, text: &str) -> Result<Pattern, PatternError> {
        let compiled = self.compile_with(text, WhichCaptures::Implicit);
        self.is_exceeded |= !matches!(compiled, Ok(_) | Err(PatternError::Syntax(_)));
        compiled
    }

    /// Compiles a pattern for [`Pattern::groups`].
    pub fn compile_groups(&mut self, text: &str) -> Result<Pattern, PatternError> {
        self.compile_with(text, WhichCaptures::All)
    }

    /// Returns a budget for a pattern that is stored already. Earlier versions had no budget, and
    /// what they accepted has to keep working.
    pub fn unlimited() -> PatternBudget {
        PatternBudget { max_folds: usize::MAX, ..PatternBudget::new(usize::MAX, u64::MAX) }
    }

    /// Returns whether [`PatternBudget::compile`] has rejected a pattern because of a limit.
    pub fn is_exceeded(&self) -> bool {
        self.is_exceeded
    }

    /// Returns whether every match so far was within the limit of steps.
    pub fn has_steps(&self) -> bool {
        self.steps.load(Ordering::Relaxed) > 0
    }

    fn compile_with(
        &mut self,
        text: &str,
        captures: WhichCaptures,
    ) -> Result<Pattern, PatternError> {
        if text.len() > limits::PATTERN {
            return Err(PatternError::TooLong { len: text.len(), max: limits::PATTERN });
        }
        let translated = translate(text)?;
        if translated.depth > limits::PATTERN_DEPTH as usize {
            return Err(PatternError::TooDeep(limits::PATTERN_DEPTH));
        }
        if translated.ignores_case {
            self.folds += translated.wide_classes + translated.negated_classes;
        }
        if self.folds > self.max_folds {
            return Err(PatternError::TooManyFolds(self.max_folds));
        }
        let config = thompson::Config::new()
            .which_captures(captures)
            .nfa_size_limit(Some(limits::PATTERN_PROGRAM));
        let vm = thompson::Compiler::new()
            .syntax(syntax::Config::new().nest_limit(limits::PATTERN_DEPTH))
            .configure(config)
            .build(&translated.text)
            .map_err(|error| error.size_limit())
            .and_then(|nfa| PikeVM::new_from_nfa(nfa).map_err(|_| None))
            .map_err(|size_limit| match size_limit {
                Some(max) => PatternError::TooLarge(max),
                None => BadRegex::unsupported(text).into(),
            })?;
        self.bytes = self.bytes.saturating_add(memory(vm.get_nfa()));
        if self.bytes > self.max_bytes {
            return Err(PatternError::OverBudget(self.max_bytes));
        }
        let width = width(vm.get_nfa());
        Ok(Pattern {
            vm,
            cache: Mutex::default(),
            width,
            steps: self.steps.clone(),
            has_new_syntax: translated.has_new_syntax,
        })
    }
}

impl Pattern {
    /// Returns whether agents below feature level 4 may reject the pattern, or read it differently.
    pub fn has_new_syntax(&self) -> bool {
        self.has_new_syntax
    }

    /// Returns whether the pattern matches anywhere in the text. Returns false once the budget has
    /// no steps left.
    pub fn matches(&self, text: &str) -> bool {
        let mut cache = self.cache.lock();
        let cost = self.width.saturating_mul(text.len() as u64 + 1);
        // One request's patterns are matched by one thread, so the update needs no atomicity.
        let left = self.steps.load(Ordering::Relaxed).saturating_sub(cost);
        self.steps.store(left, Ordering::Relaxed);
        let cache = cache.get_or_insert_with(|| Box::new(self.vm.create_cache()));
        left > 0 && self.vm.is_match(cache, text)
    }

    /// Returns the whole match and the text of each group, or `None` if the pattern doesn't match.
    /// A group that didn't participate is empty.
    pub fn groups<'a>(&self, text: &'a str) -> Option<Vec<&'a str>> {
        let mut captures = self.vm.create_captures();
        self.vm.captures(&mut self.vm.create_cache(), text, &mut captures);
        let group = |span: Option<regex_automata::Span>| {
            span.and_then(|span| text.get(span.range())).unwrap_or_default()
        };
        captures.is_match().then(|| captures.iter().map(group).collect())
    }
}

/// Returns the bytes of the automaton and of the PikeVM's cache. For each state, the cache has a
/// stack entry, and two sets with two indexes and the positions of all groups.
fn memory(nfa: &NFA) -> usize {
    let positions = nfa.group_info().slot_len() * size_of::<usize>();
    let per_state = 16 + 2 * (8 + positions);
    size_of::<Pattern>() + size_of::<Cache>() + nfa.memory_usage() + nfa.states().len() * per_state
}

/// Returns how many states can be active at once. A class has many states for the continuation
/// bytes of UTF-8, but is in only one of them at a time.
fn width(nfa: &NFA) -> u64 {
    let continues_character = |state: &State| {
        let first = match state {
            State::ByteRange { trans } => Some(trans),
            State::Sparse(sparse) => sparse.transitions.first(),
            _ => None,
        };
        first.is_some_and(|transition| (0x80..=0xbf).contains(&transition.start))
    };
    nfa.states().iter().filter(|state| !continues_character(state)).count() as u64
}

#[cfg(test)]
mod tests {
    use super::super::GoRegex;
    use super::*;

    #[test]
    fn patterns_share_the_budget() {
        let mut budget = PatternBudget::default();
        let large = r"\pL{15}";
        let accepted = (0..570).take_while(|_| budget.compile(large).is_ok()).count();
        assert!((1..20).contains(&accepted), "{accepted}");
        assert!(budget.is_exceeded());
        let mut budget = PatternBudget::default();
        // As many ordinary patterns as fit into a filter.
        (0..600).for_each(|n| assert!(budget.compile(&format!("^web-{n}.*$")).is_ok(), "{n}"));
    }

    #[test]
    fn the_charge_covers_the_memory_after_a_match() {
        for text in ["a", r"\pL{3}", "(a|b)*a(a|b){20}", &"(a?)".repeat(100)] {
            let mut budget = PatternBudget::unlimited();
            let pattern = budget.compile_groups(text).unwrap();
            pattern.matches(&"ab".repeat(50));
            let cache = pattern.cache.lock().as_ref().unwrap().memory_usage();
            assert!(cache + pattern.vm.get_nfa().memory_usage() <= budget.bytes, "{text}");
        }
    }

    #[test]
    fn case_folding_is_limited_before_it_begins() {
        for class in [r"\p{Any}", r"[a\D]", r"[ -\x{10ffff}]", "[ -\u{10ffff}]"] {
            let text = format!("(?i){}", class.repeat(limits::PATTERN_FOLDS + 1));
            let error = PatternBudget::default().compile(&text).unwrap_err();
            assert_eq!(error, PatternError::TooManyFolds(limits::PATTERN_FOLDS), "{class}");
        }
    }

    #[test]
    fn matching_stops_when_the_steps_are_used_up() {
        let mut budget = PatternBudget::new(limits::PATTERN_BUDGET, 1000);
        let pattern = budget.compile(r"\pL").unwrap();
        assert!(pattern.matches("a") && budget.has_steps());
        assert!(!pattern.matches(&"a".repeat(1000)) && !budget.has_steps());
    }

    #[test]
    fn groups_that_did_not_participate_are_empty() {
        let text = "^geo-db-(.*?)-([^-]+?)(x)?$";
        let pattern = PatternBudget::default().compile_groups(text).unwrap();
        assert_eq!(pattern.groups("geo-db-a-b").unwrap(), ["geo-db-a-b", "a", "b", ""]);
        assert_eq!(pattern.groups("nope"), None);
    }

    proptest::proptest! {
        #[test]
        fn results_equal_those_of_the_regex_crate(
            text in r"[\[\](){}|*+?\\^$.a-c0-3dDwWsSQEb&~:é-]{0,12}",
            subject in "[a-c0-3é -]{0,8}",
        ) {
            let ours = PatternBudget::default().compile(&text).map(|ours| ours.matches(&subject));
            if let Ok(theirs) = GoRegex::new(&text) {
                proptest::prop_assert_eq!(ours, Ok(theirs.matches(&subject)));
            }
        }
    }
}
