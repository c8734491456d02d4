//! Runs the fuzz targets over their seeds, so that they keep compiling and reaching their parsers.

use crate::TARGETS;

#[test]
fn every_target_accepts_most_of_its_seeds() {
    for target in &TARGETS {
        let seeds = (target.seeds)();
        let accepted = seeds.iter().filter(|seed| (target.run)(seed).is_some()).count();
        assert!(accepted * 2 > seeds.len(), "{}: {accepted} of {}", target.name, seeds.len());
    }
}

#[test]
fn dictionary_words_fit_libfuzzer() {
    for target in &TARGETS {
        for word in target.dictionary() {
            assert!((1..=64).contains(&word.len()), "{}: {word:?}", target.name);
        }
    }
}
