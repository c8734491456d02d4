//! Entry points for the fuzz targets in `fuzz/`.

use hickory_proto::op::Message;

use super::forward_response::response_for;
use super::parse::parse;
use super::responder::Channel;

/// Returns the client's response when another server has sent `answer` for its query; none if the
/// query is malformed.
pub fn forward_answer(query: &[u8], channel: Channel, answer: Message) -> Option<Vec<u8>> {
    Some(response_for(&parse(query).ok()?, channel, Some(answer)))
}
