//! Decides whether the servers have room for a restore or an import, beside their data and clients.
//!
//! A server that runs out of memory is killed, so each one that runs must say that it has enough.
//! One that runs out of disk only falls behind, so a majority suffices.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use remora_lifecycle::memory;
use remora_model::{Feature, Member, NodeId};
use remora_state::BackupError;

use super::Server;
use crate::peer::calls;
use crate::peer::messages::health::{Room, Shortage};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Answers the server that has the upload.
pub async fn answer(server: &Server, room: Room) -> Shortage {
    // A smaller server must limit no other. It stays behind if the restore does not fit.
    let is_smaller =
        server.replica.snapshot().is_below_majority(memory::budget().server().two_states());
    Shortage {
        lacks_memory: !is_smaller && lacks_memory(room).await,
        lacks_disk: lacks_disk(server, room),
    }
}

async fn lacks_memory(room: Room) -> bool {
    !memory::budget().make_room_for(room.memory as usize).await
}

fn lacks_disk(server: &Server, room: Room) -> bool {
    let live = server.replica.snapshot().usage().live();
    room.disk > 0 && server.raft.disk_usage().is_some_and(|disk| !disk.can_stage(live, room.disk))
}

/// Fails unless this server has the room `own`, and the others have `others`.
pub async fn check(server: &Server, own: Room, others: Room) -> Result<(), BackupError> {
    let (answers, silent) = ask_others(server, others).await;
    // The busiest server is the likeliest not to answer. One that is down has no clients when it returns.
    if let Some(member) = silent.iter().find(|member| server.replica.snapshot().is_alive(member)) {
        return Err(BackupError::Unanswered(member.name.to_string()));
    }
    judge(server, own, &answers).await
}

/// Fails if clients have taken the memory that the staged backup has announced. A server that has
/// passed [`check`] and then crashed does not stop the restore.
pub async fn check_again(server: &Server) -> Result<(), BackupError> {
    let (answers, _) = ask_others(server, Room::default()).await;
    judge(server, Room::default(), &answers).await
}

/// Measures this server, and decides together with the answers of the others.
async fn judge(
    server: &Server,
    room: Room,
    others: &[(NodeId, Shortage)],
) -> Result<(), BackupError> {
    let own =
        Shortage { lacks_memory: lacks_memory(room).await, lacks_disk: lacks_disk(server, room) };
    decide((server.id(), own), others, &server.cluster_status().voters)
}

/// Returns the answers of the other servers, and those that have given none.
async fn ask_others(server: &Server, room: Room) -> (Vec<(NodeId, Shortage)>, Vec<Arc<Member>>) {
    let (mut answers, mut silent) = (Vec::new(), Vec::new());
    let state = server.replica.snapshot();
    // Servers of the last release cannot be asked, and are taken to be like this one.
    if !state.supports(Feature::StagedKeys) {
        return (answers, silent);
    }
    let others: Vec<_> = state.servers().filter(|it| it.id != server.id()).cloned().collect();
    drop(state);
    let call = calls::check_room(room);
    let ask = async |id: NodeId| {
        let addr = server.peer_addresses.addr(id)?;
        call.send(&server.pool, addr, TIMEOUT).await.ok()
    };
    let results = join_all(others.iter().map(|member| member.id).map(ask)).await;
    for (member, result) in others.into_iter().zip(results) {
        match result {
            Some(shortage) => answers.push((member.id, shortage)),
            None => silent.push(member),
        }
    }
    (answers, silent)
}

/// `others` has the servers that have answered.
fn decide(
    own: (NodeId, Shortage),
    others: &[(NodeId, Shortage)],
    voters: &[NodeId],
) -> Result<(), BackupError> {
    let all = others.iter().chain([&own]);
    if all.clone().any(|(_, shortage)| shortage.lacks_memory) {
        return Err(BackupError::NoRoom);
    }
    let answered = all.filter(|(id, _)| voters.contains(id));
    let short = answered.clone().filter(|(_, shortage)| shortage.lacks_disk).count();
    let loses_quorum = short > 0 && answered.count() - short <= voters.len() / 2;
    // This server must apply the command to learn its outcome.
    if own.1.lacks_disk || loses_quorum { Err(BackupError::NoDisk) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_servers_need_the_memory_and_a_majority_the_disk() {
        // A character is a voter, and the first has the upload: `m` lacks memory, `d` disk, `-` is down.
        for (servers, expected) in [
            ("...", Ok(())),
            ("..m", Err(BackupError::NoRoom)),
            ("..d", Ok(())),
            ("..-", Ok(())),
            (".--", Ok(())),
            ("d..", Err(BackupError::NoDisk)),
            (".dd", Err(BackupError::NoDisk)),
            (".d-", Err(BackupError::NoDisk)),
            ("...dd", Ok(())),
        ] {
            let servers = (1..).map(NodeId).zip(servers.chars());
            let voters: Vec<_> = servers.clone().map(|(id, _)| id).collect();
            let answers: Vec<_> = servers
                .filter(|(_, kind)| *kind != '-')
                .map(|(id, kind)| {
                    (id, Shortage { lacks_memory: kind == 'm', lacks_disk: kind == 'd' })
                })
                .collect();
            assert_eq!(decide(answers[0], &answers[1..], &voters), expected, "{answers:?}");
        }
    }
}
