//! Equal watches share their work, and each still gets exactly its own responses.

use std::collections::BTreeMap;

use bytes::Buf as _;
use prost::Message as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::watch::{Broadcast, broadcasts};

/// Decodes a broadcast as a gRPC client would.
fn decode(broadcast: Broadcast) -> Vec<WatchResponse> {
    let mut messages = broadcast.encode().unwrap();
    let next = || {
        assert_eq!(messages.try_get_u8().ok()?, 0);
        let len = messages.get_u32() as usize;
        Some(WatchResponse::decode(messages.split_to(len)).unwrap())
    };
    std::iter::from_fn(next).collect()
}

#[tokio::test(start_paused = true)]
async fn equal_watches_get_one_broadcast_also_if_they_began_at_other_revisions() {
    let client = Client::connect();
    client.put("a", "1").await;
    let create = |request| {
        let request = WatchCreateRequest { key: "a".into(), ..request };
        Ok(WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) })
    };
    let requests = [from(0), from(2), WatchCreateRequest { prev_kv: true, ..from(0) }, from(1)];
    let requests = stream::iter(requests.map(create)).boxed();
    let mut responses = broadcasts(context_of(&client.cluster), requests);
    while let Some(created_or_past) = responses.next().now_or_never() {
        assert_eq!(decode(created_or_past.unwrap().unwrap()).len(), 1);
    }
    client.put("a", "2").await;
    let mut ids = Vec::new();
    for _ in 0..2 {
        let decoded = decode(responses.next().await.unwrap().unwrap());
        assert!(decoded.iter().all(|response| delivered(response) == [of("a", 3, "2")]));
        ids.push(decoded.iter().map(|response| response.watch_id).collect::<Vec<_>>());
    }
    ids.sort();
    assert_eq!(ids, [vec![0, 1, 3], vec![2]]);
}

#[test]
fn broadcasts_are_bounded_and_keep_the_fragments_of_a_watch_together() {
    let response = |len, fragment| WatchResponse {
        cancel_reason: "x".repeat(len),
        fragment,
        ..WatchResponse::default()
    };
    let ids: Vec<i64> = (-1..100).collect();
    for fragments in [vec![response(1000, false)], vec![response(1, true), response(2, false)]] {
        assert!(Broadcast::of(&fragments, &ids).all(|it| it.encode().unwrap().len() <= 32 << 10));
        let of_watch = |id: &i64| {
            let watch_id = *id;
            fragments.iter().map(move |it| WatchResponse { watch_id, ..it.clone() })
        };
        assert!(Broadcast::of(&fragments, &ids).flat_map(decode).eq(ids.iter().flat_map(of_watch)));
    }
}

/// Watches of few kinds are created and cancelled between writes, and the client reads now and then.
#[tokio::test(start_paused = true)]
async fn each_watch_gets_its_events_however_groups_form() {
    for seed in 0..20 {
        let (mut client, mut rng) = (Client::connect(), StdRng::seed_from_u64(seed));
        let (mut writes, mut watches) = (Vec::new(), BTreeMap::new());
        let mut responses = Vec::new();
        for watch_id in 1..200 {
            let (key, revision) = (["a", "b"][rng.random_range(0..2)], writes.len() as i64 + 2);
            match rng.random_range(0..8) {
                0..3 => {
                    client.put(key, "x").await;
                    writes.push(of(key, revision, "x"));
                }
                3..6 => {
                    let start = (revision + rng.random_range(-2..3)).max(1);
                    client.create(key, WatchCreateRequest { watch_id, ..from(start) });
                    watches.insert(watch_id, (key, start));
                }
                6 => {
                    let watch_id = rng.random_range(0..watch_id);
                    client.ask(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
                }
                _ => {
                    for _ in 0..rng.random_range(0..100) {
                        responses.extend(client.answers.next().now_or_never().flatten());
                    }
                }
            }
        }
        for _ in 0..3 {
            client.put("c", "beyond every start").await;
        }
        client.ask(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        let mut responses: Vec<_> = responses.into_iter().map(Result::unwrap).collect();
        while responses.last().is_none_or(|last| last.watch_id != -1) {
            responses.push(client.next().await);
        }
        for (id, (key, start)) in watches {
            let own: Vec<_> = responses.iter().filter(|it| it.watch_id == id).collect();
            let events: Vec<_> = own.iter().flat_map(|response| delivered(response)).collect();
            let all: Vec<_> =
                writes.iter().filter(|it| it.0 == key && it.1 >= start).cloned().collect();
            match own.iter().position(|response| response.canceled) {
                Some(at) => assert!(at == own.len() - 1 && all.starts_with(&events), "{seed} {id}"),
                None => assert_eq!(events, all, "seed {seed}, watch {id}"),
            }
        }
    }
}
