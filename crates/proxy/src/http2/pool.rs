//! Connections to one instance for the requests of HTTP/2 clients.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use remora_model::limits;

use super::instance_connection::{
    Http1Sender, Http2Sender, Sender, Version, detect_version, is_open, open,
};
use crate::attempts::Attempts;
use crate::connect::Alpn;
use crate::upstream::PickedInstance;

/// Most requests at a time on one connection. An instance may allow fewer.
const MAX_STREAMS: usize = 100;

/// Connection pool of one instance, for the requests of HTTP/2 clients.
#[derive(Default)]
pub(crate) struct Http2Pool {
    state: Mutex<State>,
    /// Held while a connection is opened, so that requests that come together share it.
    opening: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// The instance's HTTP version, once it is known.
    version: Option<Version>,
    connections: Vec<Connection>,
    /// Idle connections to an instance that speaks HTTP/1 only.
    http1: Vec<(Duration, Http1Sender)>,
    /// The instance has been removed, so no connection is kept any more.
    retired: bool,
}

struct Connection {
    sender: Http2Sender,
    /// Each request holds a clone.
    streams: Arc<()>,
    used: Duration,
}

impl Http2Pool {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns a connection for one request, an open one if possible. None: the instance cannot be
    /// connected to, which `attempts` has recorded.
    pub(super) async fn sender(
        &self,
        attempts: &mut Attempts<'_>,
        picked: &PickedInstance,
        now: Duration,
    ) -> Option<Sender> {
        if let Some(sender) = self.take(now) {
            return Some(sender);
        }
        // An ejected instance gets a request as a trial.
        let is_trial = picked.target.health.is_ejected();
        // Requests that come together share a connection of HTTP/2, so one of them opens it.
        let speaks_http1 = self.state().version == Some(Version::Http1);
        let _opening = if speaks_http1 { None } else { Some(self.opening.lock().await) };
        if let Some(sender) = self.take(now) {
            return Some(sender);
        }
        let known = self.state().version;
        if !is_trial && picked.target.health.is_ejected() && attempts.has_other() {
            attempts.give_up(&picked.target, "it could not be reached a moment ago".to_owned());
            return None;
        }
        let mut stream = attempts.connect(picked, Alpn::Http2OrHttp1).await?;
        let version = match (stream.negotiated(), known) {
            (Some(version), _) | (None, Some(version)) => version,
            // An instance that does not speak HTTP/2 closes this connection.
            (None, None) => match detect_version(stream).await {
                Ok(version) => {
                    stream = attempts.connect(picked, Alpn::Http2OrHttp1).await?;
                    version
                }
                Err(error) => {
                    attempts.give_up(&picked.target, error.to_string());
                    return None;
                }
            },
        };
        match open(stream, version).await {
            Ok(sender) => {
                self.state().version = Some(version);
                Some(self.keep(sender, now))
            }
            Err(error) => {
                attempts.give_up(&picked.target, error);
                None
            }
        }
    }

    /// Returns an open connection that has room for a request.
    fn take(&self, now: Duration) -> Option<Sender> {
        let mut state = self.state();
        while let Some((_, sender)) = state.http1.pop() {
            if sender.is_ready() {
                return Some(Sender::Http1(sender));
            }
        }
        state.connections.retain(|connection| is_open(&connection.sender));
        let has_room = |connection: &&mut Connection| {
            let most = connection.sender.current_max_send_streams().clamp(1, MAX_STREAMS);
            Arc::strong_count(&connection.streams) <= most
        };
        let connection = state.connections.iter_mut().find(has_room)?;
        connection.used = now;
        Some(Sender::Http2(connection.sender.clone(), connection.streams.clone()))
    }

    /// Keeps a new connection for further requests, if it carries several at a time.
    fn keep(&self, sender: Sender, now: Duration) -> Sender {
        if let Sender::Http2(sender, streams) = &sender {
            let mut state = self.state();
            if !state.retired {
                let (sender, streams) = (sender.clone(), streams.clone());
                state.connections.push(Connection { sender, streams, used: now });
            }
        }
        sender
    }

    /// Keeps a connection of HTTP/1 whose response has ended.
    pub(super) fn put(&self, now: Duration, sender: Http1Sender) {
        let mut state = self.state();
        if !state.retired && state.http1.len() < limits::POOL_IDLE {
            state.http1.push((now, sender));
        }
    }

    /// Removes a connection that the instance is about to close from the pool.
    pub(super) fn drop_connection(&self, sender: &Sender) {
        if let Sender::Http2(_, streams) = sender {
            self.state().connections.retain(|open| !Arc::ptr_eq(&open.streams, streams));
        }
    }

    /// Forgets the connections and the instance's HTTP version, after a request without a response.
    pub(super) fn forget(&self) {
        let mut state = self.state();
        state.version = None;
        state.connections.clear();
        state.http1.clear();
    }

    /// Closes the idle connections, and keeps none from now on. Requests under way may end.
    pub(crate) fn retire(&self) {
        let mut state = self.state();
        state.retired = true;
        state.connections.clear();
        state.http1.clear();
    }

    /// Closes the connections that have been idle for longer than `most`.
    pub(crate) fn prune(&self, now: Duration, most: Duration) {
        let is_fresh = |used: Duration| now.saturating_sub(used) <= most;
        let mut state = self.state();
        state.connections.retain(|connection| {
            Arc::strong_count(&connection.streams) > 1 || is_fresh(connection.used)
        });
        state.http1.retain(|(used, _)| is_fresh(*used));
    }
}
