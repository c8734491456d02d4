//! Incremental SHA-256.

use aws_lc_rs::digest::{Context, SHA256};

/// An incremental SHA-256 hasher.
#[derive(Clone)]
pub struct Sha256(Context);

impl Default for Sha256 {
    fn default() -> Sha256 {
        Sha256(Context::new(&SHA256))
    }
}

impl Sha256 {
    pub const LEN: usize = 32;

    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the hash in its usual big-endian form.
    pub fn finish(self) -> [u8; Sha256::LEN] {
        let mut out = [0; Sha256::LEN];
        out.copy_from_slice(self.0.finish().as_ref());
        out
    }
}

#[cfg(test)]
mod tests {
    use super::Sha256;

    /// The hash of "abc" is from FIPS 180-2.
    #[test]
    fn incremental_hashing_equals_hashing_at_once() {
        let mut sum = Sha256::default();
        sum.update(b"a");
        sum.update(b"bc");
        let hex: String = sum.finish().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    }
}
