//! What the commands share to talk to their user: input, output, the terminal and signals.

pub(super) mod advice;
pub(super) mod coverage;
pub(super) mod input;
pub(super) mod output;
pub(super) mod problems;
pub(super) mod progress;
pub(super) mod signals;
pub(super) mod terminal;
pub(super) mod verdict;
pub(super) mod visibility;
