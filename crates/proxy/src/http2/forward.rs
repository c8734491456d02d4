//! Forwards one request of an HTTP/2 client.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderName, SET_COOKIE, TE, VIA};
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri, Version};
use http_body::Body as _;

use remora_net::http::grpc_status;

use super::instance_connection::Sender;
use super::request_body::{RequestBody, Upload};
use super::responder::Responder;
use super::response_body::{Forwarded, InstanceBody, ResponseBody};
use super::stream_body::ReceivedBody;
use super::{Session, grpc, remove_hop_by_hop};
use crate::access_log::Access;
use crate::attempts::Attempts;
use crate::balance::Policy;
use crate::failure::Failure;
use crate::hash_key::HashKey;
use crate::head::lists;
use crate::idle_timeout::{IdleTimeout, Timer};
use crate::observation::{Observation, RequestOutcome};
use crate::response_timeout::ResponseTimeout;
use crate::retry::{AttemptError, Repeatable, Retries, Stage};
use crate::traced;
use crate::upstream::{PickedInstance, Preference, Upstream};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const PROXY_STATUS: HeaderName = HeaderName::from_static("proxy-status");

impl Session {
    /// Returns the final response. Interim ones go to the `responder` at once.
    pub(super) async fn answer(
        &self,
        mut request: Request<ReceivedBody>,
        responder: &Responder,
    ) -> Response<ResponseBody> {
        let begun = std::time::Instant::now();
        let current = self.listener.upstream.load_full();
        let is_grpc = grpc::is_grpc(request.headers());
        let line = current
            .config
            .access_log
            .then(|| format!("{} {}", request.method(), request.uri().path()));
        let found = self.upstream(&request, &current);
        let upstream = found.as_ref().unwrap_or(&current).clone();
        let span = traced::begin_http2(&self.listener.tracer, &upstream.label, &mut request);
        let forwarded = match found {
            Ok(_) => self.forward(&upstream, request, responder, is_grpc).await,
            Err(failure) => Err(failure),
        };
        let (mut response, instance) = match forwarded {
            Ok((response, instance)) => (response, Some(instance)),
            Err(failure) => (fail(&upstream, &failure, is_grpc), None),
        };
        let status = response.status().as_u16();
        upstream.meter.request(status);
        if let Some(span) = span {
            traced::record(&span, status, instance.as_deref());
            response.body_mut().set_span(span);
        }
        if let Some(request) = line {
            let client = self.addr.client.ip();
            Access { client, request: &request, status, instance, begun }.log(&upstream.label);
        }
        response
    }

    /// Returns the upstream that the request is for.
    fn upstream(
        &self,
        request: &Request<ReceivedBody>,
        current: &Arc<Upstream>,
    ) -> Result<Arc<Upstream>, Failure> {
        if *request.method() == Method::CONNECT {
            return Err(Failure::Unsupported("CONNECT needs HTTP/1"));
        }
        if !current.config.is_for_every_service() {
            return Ok(current.clone());
        }
        self.listener.services.find(&host(request).unwrap_or_default(), current)
    }

    /// Sends the request to an instance. Returns its response and its address.
    async fn forward(
        &self,
        upstream: &Arc<Upstream>,
        request: Request<ReceivedBody>,
        responder: &Responder,
        is_grpc: bool,
    ) -> Result<(Response<ResponseBody>, String), Failure> {
        let (mut head, body) = request.into_parts();
        let client = self.addr.client.ip().to_canonical();
        let key = hash_key(upstream, client, &head.headers);
        self.add_forwarding_fields(upstream, client, &mut head.headers)?;
        head.uri = target(&head.uri, &mut head.headers, upstream);
        let bodyless = body.is_end_stream();
        let repeatable = Repeatable::of(head.method.as_str().as_bytes(), bodyless);
        let upload = (!bodyless).then(|| Upload::new(body));
        let preference = Preference { key: key.hash, repeatable };
        let mut attempts = Attempts::new(upstream, &self.addr, preference);
        let (budget, most) = (&upstream.retry_budget, upstream.config.retries);
        let mut retries = Retries::new(budget, most, repeatable);
        let activity = Arc::new(IdleTimeout::new());
        loop {
            let picked = attempts.next().await?;
            let target = picked.target.clone();
            let sender = target.http2.sender(&mut attempts, &picked, upstream.now()).await;
            let Some(mut sender) = sender else { continue };
            let mut request = Request::new(RequestBody::new(upload.as_ref(), activity.clone()));
            *request.method_mut() = head.method.clone();
            *request.uri_mut() = head.uri.clone();
            *request.headers_mut() = head.headers.clone();
            *request.version_mut() = Version::HTTP_2;
            let attempt = Call {
                upstream,
                picked: &picked,
                activity: &activity,
                responder,
                has_other: attempts.has_other(),
                is_grpc,
            };
            let attempt_error = match attempt.run(&mut sender, request, &mut retries).await {
                Ok(response) => {
                    let address = target.address();
                    upload.iter().for_each(Upload::release);
                    return Ok((
                        respond(response, upstream, picked, sender, &key, is_grpc),
                        address,
                    ));
                }
                Err(attempt_error) => attempt_error,
            };
            let was_stale = attempt_error.stage == Stage::Unsent;
            if !upload.as_ref().is_none_or(Upload::can_restart)
                || !attempts.may_retry(attempt_error.stage, was_stale, false, &mut retries)
            {
                return Err(attempts.failure(&target, attempt_error));
            }
            if was_stale {
                // The instance may get the request over another connection.
                target.http2.drop_connection(&sender);
            } else {
                attempts.give_up(&target, attempt_error.reason);
            }
        }
    }

    /// Adds the client's address, its protocol, and this proxy.
    fn add_forwarding_fields(
        &self,
        upstream: &Upstream,
        client: IpAddr,
        headers: &mut HeaderMap,
    ) -> Result<(), Failure> {
        if headers.get_all(VIA).iter().any(|via| lists(via.as_bytes(), &upstream.via)) {
            return Err(Failure::Loop);
        }
        if headers.get(TE).is_some_and(|te| te != "trailers") {
            headers.remove(TE);
        }
        let before = headers.get_all(FORWARDED_FOR).iter().filter_map(|value| value.to_str().ok());
        let mut clients: Vec<String> = before.map(str::to_owned).collect();
        clients.push(client.to_string());
        let proto = if self.is_secure { "https" } else { "http" };
        let via = HeaderValue::from_str(&format!("2.0 {}", upstream.via));
        if let (Ok(clients), Ok(via)) = (HeaderValue::from_str(&clients.join(", ")), via) {
            headers.insert(FORWARDED_FOR, clients);
            headers.append(VIA, via);
        }
        headers.entry(FORWARDED_PROTO).or_insert(HeaderValue::from_static(proto));
        Ok(())
    }
}

/// One attempt to forward a request to an instance.
struct Call<'c> {
    upstream: &'c Upstream,
    picked: &'c PickedInstance,
    activity: &'c Arc<IdleTimeout>,
    responder: &'c Responder,
    has_other: bool,
    is_grpc: bool,
}

impl Call<'_> {
    async fn run(
        self,
        sender: &mut Sender,
        request: Request<RequestBody>,
        retries: &mut Retries<'_>,
    ) -> Result<Response<InstanceBody>, AttemptError> {
        let Call { upstream, picked, activity, responder, has_other, is_grpc } = self;
        let observation = Observation::new(upstream, &picked.target);
        let timeout = ResponseTimeout {
            upstream,
            target: &picked.target,
            activity,
            observation: &observation,
            has_other,
            has_limit: !is_grpc,
        };
        let interim = {
            let (responder, activity) = (responder.clone(), activity.clone());
            move |status, headers: &HeaderMap| {
                activity.touch();
                responder.inform(status, headers);
            }
        };
        let sent = tokio::select! {
            biased;
            sent = sender.send(request, interim) => sent,
            attempt_error = async { timeout.expired(&mut Timer::new(), retries).await } => {
                if attempt_error.stage != Stage::Ended {
                    picked.target.http2.forget();
                    observation.failed();
                }
                return Err(attempt_error);
            }
        };
        let response = match sent {
            Ok(response) => response,
            Err(attempt_error) => {
                if matches!(attempt_error.stage, Stage::Sent { .. }) {
                    picked.target.http2.forget();
                    observation.failed();
                }
                return Err(attempt_error);
            }
        };
        let status = response.status().as_u16();
        let outcome = match grpc_status(response.headers()).filter(|_| is_grpc) {
            Some(status) => {
                upstream.meter.grpc_call(status);
                grpc::outcome(status)
            }
            None if is_grpc && status == 200 => RequestOutcome::Open,
            None => RequestOutcome::of_status(status),
        };
        observation.responded(outcome);
        match retries.replace_response(status, has_other, false, upstream.now()) {
            Some(given_up) => Err(given_up),
            None => Ok(response),
        }
    }
}

fn respond(
    response: Response<InstanceBody>,
    upstream: &Arc<Upstream>,
    picked: PickedInstance,
    sender: Sender,
    key: &HashKey,
    is_grpc: bool,
) -> Response<ResponseBody> {
    let (mut head, body) = response.into_parts();
    head.version = Version::HTTP_2;
    remove_hop_by_hop(&mut head.headers);
    if let Some(Ok(cookie)) = key.set_cookie.as_deref().map(HeaderValue::from_str) {
        head.headers.append(SET_COOKIE, cookie);
    }
    let end = {
        let (upstream, target) = (upstream.clone(), picked.target.clone());
        Box::pin(async move {
            tokio::select! {
                () = upstream.until_cut_off() => {}
                () = upstream.has_left(&target) => {}
            }
        })
    };
    let forwarded = Forwarded {
        body,
        picked,
        upstream: upstream.clone(),
        is_grpc,
        end,
        connection: Some(sender),
        is_complete: false,
        span: None,
    };
    Response::from_parts(head, ResponseBody::Forwarded(Box::new(forwarded)))
}

fn fail(upstream: &Upstream, failure: &Failure, is_grpc: bool) -> Response<ResponseBody> {
    tracing::debug!(service = %upstream.label, %failure, "request not forwarded");
    let text = failure.text(&upstream.label);
    let mut response = if is_grpc {
        let (response, status) = grpc::failure(failure, &text);
        upstream.meter.grpc_call(status);
        response
    } else {
        let length = HeaderValue::from(text.len());
        let mut response = Response::new(ResponseBody::Text(Bytes::from(text)));
        *response.status_mut() = failure.status();
        let plain = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, plain);
        response.headers_mut().insert(CONTENT_LENGTH, length);
        response
    };
    let status = failure.proxy_status(&upstream.via);
    if let Some(Ok(status)) = status.as_deref().map(HeaderValue::from_str) {
        response.headers_mut().insert(PROXY_STATUS, status);
    }
    response
}

fn hash_key(upstream: &Upstream, client: IpAddr, headers: &HeaderMap) -> HashKey {
    if upstream.config.balance != Policy::RingHash {
        return HashKey::default();
    }
    let values = |name: &str| {
        let values = headers.get_all(name).iter().map(HeaderValue::as_bytes);
        values.collect::<Vec<_>>().into_iter()
    };
    upstream.config.hash_on.key(client, &upstream.via, values, rand::random)
}

fn host<B>(request: &Request<B>) -> Option<String> {
    let authority = request.uri().authority().map(|authority| authority.as_str());
    let header = || request.headers().get(HOST).and_then(|host| host.to_str().ok());
    authority.or_else(header).map(str::to_owned)
}

/// Returns the request target for the instance. In HTTP/2 the target includes scheme and host, and
/// some servers reject a scheme that does not match the connection.
fn target(uri: &Uri, headers: &mut HeaderMap, upstream: &Upstream) -> Uri {
    let host = headers.remove(HOST);
    let host = host.as_ref().and_then(|host| host.to_str().ok());
    let host = uri.authority().map(|host| host.as_str()).or(host);
    let host = host.unwrap_or(&upstream.config.service);
    let scheme = if upstream.connector.tls.is_some() { "https" } else { "http" };
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let target = Uri::builder().scheme(scheme).authority(host).path_and_query(path).build();
    target.unwrap_or_else(|_| uri.clone())
}
