//! What an edge remembers of a forwarded stream, so that another server can continue it. Pure.

use std::collections::{BTreeMap, VecDeque};

use prost::Message;

use remora_etcd_proto::watch_request::RequestUnion;
use remora_etcd_proto::{
    LeaderRequest, LeaderResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use remora_model::Revision;

use crate::watch::{NO_WATCH, RESUMED};

#[derive(Debug, PartialEq)]
pub(super) enum Verdict<A> {
    Deliver(A),
    /// The client already has this response, or has not asked for it.
    Skip,
    /// The new server has refused to continue the stream.
    Abort,
}

pub(super) trait Resumable: Send + 'static {
    type Request: Message + 'static;
    type Response: Message + Default + 'static;
    /// The gRPC method.
    const PATH: &'static str;

    /// Records a request of the client, and returns it as the server gets it.
    fn on_request(&mut self, request: Self::Request) -> Self::Request {
        request
    }

    fn on_response(&mut self, response: Self::Response) -> Verdict<Self::Response>;

    /// Returns the requests with which the stream to a server begins.
    fn replay(&mut self) -> Vec<Self::Request>;

    /// Returns the number of requests that are kept until the server answers them.
    fn unanswered(&self) -> usize {
        0
    }

    fn can_resume(&self) -> bool {
        true
    }
}

/// The renewals that have no response yet. A server answers them in order.
#[derive(Default)]
pub(super) struct KeepAlives(VecDeque<LeaseKeepAliveRequest>);

impl Resumable for KeepAlives {
    type Request = LeaseKeepAliveRequest;
    type Response = LeaseKeepAliveResponse;
    const PATH: &'static str = "/etcdserverpb.Lease/LeaseKeepAlive";

    fn on_request(&mut self, request: Self::Request) -> Self::Request {
        self.0.push_back(request);
        request
    }

    fn on_response(&mut self, response: Self::Response) -> Verdict<Self::Response> {
        self.0.pop_front();
        Verdict::Deliver(response)
    }

    fn replay(&mut self) -> Vec<Self::Request> {
        self.0.iter().copied().collect()
    }

    fn unanswered(&self) -> usize {
        self.0.len()
    }
}

pub(super) struct Observer {
    request: LeaderRequest,
    /// The creation and the last change of the entry that the client knows as the leader.
    known: Option<(Revision, Revision)>,
}

impl Observer {
    pub fn new(request: LeaderRequest) -> Observer {
        Observer { request, known: None }
    }
}

impl Resumable for Observer {
    type Request = LeaderRequest;
    type Response = LeaderResponse;
    const PATH: &'static str = "/v3electionpb.Election/Observe";

    fn on_response(&mut self, response: Self::Response) -> Verdict<Self::Response> {
        let leader = response.kv.as_ref().map(|kv| (kv.create_revision, kv.mod_revision));
        let is_known = std::mem::replace(&mut self.known, leader) == leader;
        if is_known { Verdict::Skip } else { Verdict::Deliver(response) }
    }

    fn replay(&mut self) -> Vec<Self::Request> {
        vec![self.request.clone()]
    }
}

#[derive(Default)]
pub(super) struct Watches {
    /// The request that continues each watch: it has the id, and the next revision.
    open: BTreeMap<i64, WatchCreateRequest>,
    /// Creations and cancellations, which a server handles in order.
    unanswered: VecDeque<RequestUnion>,
    awaits_progress: bool,
    /// The replayed watches that the server has not confirmed yet.
    replayed: usize,
    /// The client has some fragments of a response, which another server would send again.
    is_in_fragments: bool,
}

impl Watches {
    /// A server does not answer the cancellation of an unknown watch.
    fn drop_needless_cancellations(&mut self) {
        while let Some(RequestUnion::CancelRequest(cancel)) = self.unanswered.front()
            && !self.open.contains_key(&cancel.watch_id)
        {
            self.unanswered.pop_front();
        }
    }

    /// Returns true if the client gets the response.
    fn advance(&mut self, response: &WatchResponse) -> bool {
        let id = response.watch_id;
        let current = response.header.as_ref().map_or(0, |header| header.revision);
        if response.created {
            if let Some(RequestUnion::CreateRequest(mut create)) = self.unanswered.pop_front()
                && !response.canceled
            {
                create.watch_id = id;
                if create.start_revision == 0 {
                    resume_after(&mut create, current);
                }
                self.open.insert(id, create);
            }
        } else if response.canceled {
            self.open.remove(&id);
        } else if let Some(watch) = self.open.get_mut(&id) {
            self.is_in_fragments = response.fragment;
            let last = response.events.last().and_then(|it| it.kv()).map(|kv| kv.mod_revision);
            resume_after(watch, last.unwrap_or(current));
            return last.is_some() || watch.progress_notify;
        } else if id == NO_WATCH {
            self.awaits_progress = false;
        }
        true
    }
}

/// Records that the client of a watch has seen everything up to a revision.
fn resume_after(watch: &mut WatchCreateRequest, seen: Revision) {
    watch.start_revision = watch.start_revision.max(seen + 1);
    if !watch.filters.contains(&RESUMED) {
        watch.filters.push(RESUMED);
    }
}

/// Every watch gets progress notifications, so that an idle one does not resume at a revision that
/// has been compacted since.
fn to_server(mut request: RequestUnion) -> WatchRequest {
    if let RequestUnion::CreateRequest(create) = &mut request {
        create.progress_notify = true;
    }
    WatchRequest { request_union: Some(request) }
}

impl Resumable for Watches {
    type Request = WatchRequest;
    type Response = WatchResponse;
    const PATH: &'static str = "/etcdserverpb.Watch/Watch";

    fn on_request(&mut self, request: Self::Request) -> Self::Request {
        let Some(request) = request.request_union else { return WatchRequest::default() };
        match request {
            // A stream without watches gets no progress.
            RequestUnion::ProgressRequest(_) => {
                self.awaits_progress = !self.open.is_empty() || !self.unanswered.is_empty();
            }
            _ => self.unanswered.push_back(request.clone()),
        }
        self.drop_needless_cancellations();
        to_server(request)
    }

    fn on_response(&mut self, response: Self::Response) -> Verdict<Self::Response> {
        if response.created && self.replayed > 0 {
            self.replayed -= 1;
            return if response.canceled { Verdict::Abort } else { Verdict::Skip };
        }
        let is_wanted = self.advance(&response);
        self.drop_needless_cancellations();
        if is_wanted { Verdict::Deliver(response) } else { Verdict::Skip }
    }

    /// The id 0 cannot be requested, but is the first that a server assigns.
    fn replay(&mut self) -> Vec<Self::Request> {
        self.replayed = self.open.len();
        let open = self.open.values().cloned().map(RequestUnion::CreateRequest);
        let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
        let requests = open.chain(self.unanswered.iter().cloned());
        requests.chain(self.awaits_progress.then_some(progress)).map(to_server).collect()
    }

    fn unanswered(&self) -> usize {
        self.unanswered.len()
    }

    fn can_resume(&self) -> bool {
        !self.is_in_fragments
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json, to_value};

    use super::*;

    fn request(watches: &mut Watches, request: Value) {
        watches.on_request(from_value(request).unwrap());
    }

    fn respond(watches: &mut Watches, id: i64, revision: Revision, what: Response) -> &'static str {
        let header = Some(remora_etcd_proto::ResponseHeader { revision, ..Default::default() });
        let mut response = WatchResponse { header, watch_id: id, ..Default::default() };
        response.created = matches!(what, Created | Rejected);
        response.canceled = matches!(what, Canceled | Rejected);
        match watches.on_response(response) {
            Verdict::Deliver(_) => "deliver",
            Verdict::Skip => "skip",
            Verdict::Abort => "abort",
        }
    }

    #[derive(Clone, Copy)]
    enum Response {
        Created,
        Rejected,
        Canceled,
        Progress,
    }
    use Response::*;

    #[test]
    fn the_replay_has_each_open_watch_and_each_unanswered_request() {
        let mut watches = Watches::default();
        for start in [0, 3, 0, 0, 7] {
            request(&mut watches, json!({ "create_request": { "start_revision": start } }));
        }
        for (id, what) in [(0, Created), (1, Created), (NO_WATCH, Rejected), (2, Created)] {
            assert_eq!(respond(&mut watches, id, 10, what), "deliver");
        }
        assert_eq!(respond(&mut watches, 2, 10, Canceled), "deliver");
        assert_eq!(respond(&mut watches, 0, 20, Progress), "skip");
        request(&mut watches, json!({ "cancel_request": { "watch_id": 1 } }));
        request(&mut watches, json!({ "progress_request": {} }));
        let mut replay = watches.replay();
        // The marker is no value of the enum, and so has no JSON.
        let resumed = replay.iter_mut().map(|request| match &mut request.request_union {
            Some(RequestUnion::CreateRequest(create)) => create.filters.pop() == Some(RESUMED),
            _ => false,
        });
        assert_eq!(resumed.collect::<Vec<_>>(), [true, false, false, false, false]);
        let expected = json!([
            { "create_request": { "start_revision": "21", "progress_notify": true } },
            { "create_request": { "start_revision": "3", "progress_notify": true, "watch_id": "1" } },
            { "create_request": { "start_revision": "7", "progress_notify": true } },
            { "cancel_request": { "watch_id": "1" } },
            { "progress_request": {} },
        ]);
        assert_eq!(to_value(replay).unwrap(), expected);

        let verdicts = [0, 1, 2].map(|id| respond(&mut watches, id, 30, Created));
        assert_eq!(verdicts, ["skip", "skip", "deliver"]);
        assert_eq!(respond(&mut watches, 1, 30, Canceled), "deliver");
        assert_eq!(respond(&mut watches, NO_WATCH, 30, Progress), "deliver");
        request(&mut watches, json!({ "cancel_request": { "watch_id": 9 } }));
        assert_eq!((watches.unanswered(), watches.replay().len()), (0, 2));
        assert_eq!(respond(&mut watches, NO_WATCH, 30, Rejected), "abort");
    }
}
