//! This package has no code. Cargo unifies features over the selected packages, and compiles a
//! dependency again for each different result. `scripts/cargo` always selects this package too, so
//! that every selection resolves as the whole workspace does.
//!
//! Cargo's `resolver.feature-unification` will replace it once it is stable:
//! <https://github.com/rust-lang/cargo/issues/14774>.
