//! Limits the depth of nested values while decoding.

use std::cell::Cell;

use serde::de::{Deserialize, Deserializer, Error};

use remora_model::limits;

thread_local! {
    /// The current depth of nested values.
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

/// Leaves a level when it is dropped.
struct DepthGuard;

impl Drop for DepthGuard {
    fn drop(&mut self) {
        DEPTH.set(DEPTH.get() - 1);
    }
}

fn read<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
    most: usize,
) -> Result<T, D::Error> {
    if DEPTH.get() >= most {
        return Err(D::Error::custom("nested too deeply"));
    }
    DEPTH.set(DEPTH.get() + 1);
    let _guard = DepthGuard;
    T::deserialize(from)
}

/// Deserializes a command within a command. For `#[serde(deserialize_with)]`.
pub fn command<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    read(from, limits::COMMAND_DEPTH)
}

/// Deserializes a transaction, or a transaction's result, within another one.
pub fn txn<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    read(from, limits::COMMAND_DEPTH + limits::TXN_DEPTH)
}

#[cfg(test)]
mod tests {
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    use remora_access::Caller;
    use remora_model::NodeId;

    use super::*;
    use crate::{Command, Txn, TxnAnswer, TxnDone, TxnOp};

    /// Returns the encoding of `levels` nested values without constructing them.
    fn nested<T: Serialize>(empty: &T, one: &T, levels: usize) -> Vec<u8> {
        let (empty, one) = (postcard::to_vec(empty).unwrap(), postcard::to_vec(one).unwrap());
        let at = one.windows(empty.len()).position(|part| part == empty).unwrap();
        let (before, after) = (&one[..at], &one[at + empty.len()..]);
        [before.repeat(levels), empty, after.repeat(levels)].concat()
    }

    fn is_read_to<T: Serialize + DeserializeOwned>(most: usize, empty: &T, one: &T) {
        let read = |levels| postcard::from_bytes::<T>(&nested(empty, one, levels));
        let deepest = read(most).expect("the maximum depth is accepted");
        let written = postcard::to_vec(&deepest).unwrap();
        assert_eq!(written, nested(empty, one, most));
        assert!(read(most + 1).is_err());
        assert!(read(1_000_000).is_err());
        assert!(read(most).is_ok(), "an error resets the depth");
    }

    #[test]
    fn nested_values_are_decoded_to_a_bounded_depth() {
        let command = Command::RemoveMember(NodeId(12345));
        is_read_to(limits::COMMAND_DEPTH, &command, &command.clone().by(Caller::Nobody));
        let most = limits::COMMAND_DEPTH + limits::TXN_DEPTH;
        let compare = Vec::new();
        let inner = Txn::default();
        let txn = Txn { compare, success: vec![TxnOp::Txn(inner.clone())], failure: Vec::new() };
        is_read_to(most, &inner, &txn);
        let inner = TxnDone { succeeded: true, answers: Vec::new() };
        let done = TxnDone { succeeded: true, answers: vec![TxnAnswer::Txn(inner.clone())] };
        is_read_to(most, &inner, &done);
    }
}
