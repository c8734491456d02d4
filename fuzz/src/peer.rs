//! Traffic between agents: frames, the messages in them, and the commands in those.

use std::sync::LazyLock;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::{Builder, Runtime};

use remora_rpc::fuzzing::echo_frames;
use remora_state::{Command, SnapshotScope, State};

use super::backup::check_reload;
use super::sample_state::{self, STATE};
use super::{SEPARATOR, Target, piece_size, split_parts};

pub const FRAME: Target =
    Target { name: "peer_frame", run: read_frames, seeds: frame_seeds, words: "rmrpeer\0\x01\0" };

pub const MESSAGE: Target =
    Target { name: "peer_message", run: recode, seeds: message_seeds, words: "" };

pub const COMMAND: Target =
    Target { name: "peer_command", run: apply_commands, seeds: command_seeds, words: "" };

/// Decodes a message and encodes it again.
type Codec = fn(&[u8]) -> Option<Bytes>;

/// The first byte of an input selects one of these.
const CODECS: [Codec; 6] = [
    remora_cluster::fuzzing::recode_request,
    remora_cluster::fuzzing::recode_response,
    remora_cluster::fuzzing::recode_replication_request,
    remora_cluster::fuzzing::recode_replication_frame,
    remora_raft::fuzzing::recode_request,
    remora_raft::fuzzing::recode_response,
];

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().build().unwrap());

fn read_frames(input: &[u8]) -> Option<()> {
    let (near, far) = tokio::io::duplex(piece_size(input));
    let (mut from_agent, mut to_agent) = tokio::io::split(near);
    let mut echo = Vec::new();
    let send = async {
        // The agent closes the connection at the first invalid frame.
        _ = to_agent.write_all(input).await;
        _ = to_agent.shutdown().await;
    };
    let (result, _, ()) = RUNTIME.block_on(async {
        tokio::join!(echo_frames(Box::new(far)), from_agent.read_to_end(&mut echo), send)
    });
    assert!(input.starts_with(&echo), "a frame has changed");
    assert_eq!(result.is_ok(), echo.len() == input.len(), "{result:?}");
    result.ok()
}

fn recode(input: &[u8]) -> Option<()> {
    let (selector, message) = input.split_first()?;
    let codec = CODECS.get(usize::from(*selector))?;
    let canonical = codec(message)?;
    assert_eq!(codec(&canonical), Some(canonical), "a round trip changes the message");
    Some(())
}

/// Applies each part of the input as a command. Every server would repeat a panic at each start.
fn apply_commands(input: &[u8]) -> Option<()> {
    let mut state = State::clone(&STATE);
    for part in split_parts(input) {
        sample_state::apply(&mut state, postcard::from_bytes(part).ok()?);
    }
    let scope = SnapshotScope::Server;
    assert_eq!(check_reload(&state).checksum(scope), state.checksum(scope));
    Some(())
}

fn frame_seeds() -> Vec<Vec<u8>> {
    let hello: &[u8] = b"\x14\0\0\0\x01\0\0\0\0\0\0\0\0rmrpeer\0\x01\0\x03";
    let request: &[u8] = b"\x0a\0\0\0\x03\x01\0\0\0\0\0\0\0\x0c";
    let ping: &[u8] = b"\x09\0\0\0\x06\0\0\0\0\0\0\0\0";
    vec![hello.to_vec(), [hello, request, ping].concat()]
}

/// Returns, for each variant of an enum, the variant with zeros in all fields and with ones.
fn variants(prefix: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let fill = move |variant: u8| [0, 1].map(|byte| [prefix, &[variant], &[byte; 48]].concat());
    (0..64).flat_map(fill)
}

fn encode_commands() -> Vec<Vec<u8>> {
    let encode = |command: &Command| postcard::to_vec(command).unwrap();
    sample_state::commands().iter().map(encode).collect()
}

fn message_seeds() -> Vec<Vec<u8>> {
    // Raft's messages begin with their version.
    let prefixes: [&[u8]; 6] = [&[0], &[1], &[2], &[3], &[4, 1], &[5, 1]];
    let propose = |command: Vec<u8>| [&[0, 1], command.as_slice(), &[0]].concat();
    let candidates = prefixes.into_iter().flat_map(variants);
    let valid = candidates.filter(|seed| CODECS[usize::from(seed[0])](&seed[1..]).is_some());
    valid.chain(encode_commands().into_iter().map(propose)).collect()
}

fn command_seeds() -> Vec<Vec<u8>> {
    let mut seeds = encode_commands();
    seeds.push(seeds.join(SEPARATOR));
    seeds.extend(variants(&[]).filter(|seed| postcard::from_bytes::<Command>(seed).is_ok()));
    seeds
}
