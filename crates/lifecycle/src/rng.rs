//! Random numbers: from the system, or seeded in the simulation.

use std::cell::RefCell;

use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::distr::{Distribution, StandardUniform};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng, TryRng};

thread_local! {
    static SEEDED: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// Seeds this thread's generator. From here on, random values on this thread follow from `seed`,
/// and work for another thread runs on this one. Only for simulations: the values are not secret.
pub fn seed(seed: u64) {
    SEEDED.with_borrow_mut(|seeded| *seeded = Some(SmallRng::seed_from_u64(seed)));
}

/// Returns whether this thread runs a simulation.
pub fn is_seeded() -> bool {
    SEEDED.with_borrow(Option::is_some)
}

/// Returns a random value, with the same probability for each.
pub fn random<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    Rng.random()
}

pub fn random_range<T: SampleUniform>(range: impl SampleRange<T>) -> T {
    Rng.random_range(range)
}

/// A generator that draws from this thread's source.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rng;

impl TryRng for Rng {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, !> {
        let seeded = SEEDED.with_borrow_mut(|seeded| seeded.as_mut().map(RngExt::random));
        Ok(seeded.unwrap_or_else(rand::random))
    }

    fn try_next_u64(&mut self) -> Result<u64, !> {
        let seeded = SEEDED.with_borrow_mut(|seeded| seeded.as_mut().map(RngExt::random));
        Ok(seeded.unwrap_or_else(rand::random))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), !> {
        SEEDED.with_borrow_mut(|seeded| match seeded {
            Some(seeded) => seeded.fill(bytes),
            None => rand::fill(bytes),
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_makes_values_deterministic() {
        let draw = |with| {
            let thread = std::thread::spawn(move || {
                seed(with);
                (random::<u128>(), random_range(0..1_000_000), is_seeded())
            });
            thread.join().unwrap()
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }

    #[test]
    fn without_a_seed_values_come_from_the_system() {
        assert!(!is_seeded());
        assert_ne!(random::<u128>(), random::<u128>());
    }
}
