//! A minimal gRPC client for one member of etcd. Its JSON gateway may be disabled, and ignores
//! client certificates.

use std::time::Duration;

use anyhow::Context as _;
use bytes::{Buf as _, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue};
use http_body_util::BodyExt as _;
use prost::Message;

use remora_client::{Call, retry_delays};
use remora_model::limits;
use remora_text::printable;
use remora_tls::{ClientFiles, is_alert, is_not_tls, tls_error_text};

use crate::usage;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for the next part of a response. etcd itself gives up on a quorum after 7 seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// A message's prefix: whether it is compressed, and its length.
const PREFIX: usize = 5;
/// The errors after which a call is repeated. After others, the next member is a better choice.
const TRANSIENT: [&str; 2] = ["too many requests", "leader changed"];
pub(super) const UNIMPLEMENTED: u32 = 12;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("{}{}", printable(.message), remedy(.message))]
    Status { code: u32, message: String },
    #[error("cannot connect; check the address and the scheme in --from, and that etcd runs")]
    Connect,
    #[error("the port does not use TLS; use http:// in --from")]
    NotTls,
    #[error("the TLS handshake failed: {0}; check --cacert, --cert and --key")]
    Tls(String),
    #[error("the request timed out; check that the member has a quorum")]
    Timeout,
    #[error(
        "the connection was closed; check that etcd runs, and whether it needs https://, --cert \
         and --key"
    )]
    Closed,
    #[error("the response is not from etcd's v3 API; check --from")]
    NotEtcd,
    #[error(transparent)]
    Receiver(anyhow::Error),
}

fn remedy(message: &str) -> &'static str {
    let is_about = |texts: &[&str]| texts.iter().any(|text| message.contains(text));
    if is_about(&["user name is empty", "permission denied", "user name not found"]) {
        "; specify a user with the role root in --user"
    } else if is_about(&["authentication failed"]) {
        "; check --user and --password"
    } else if is_about(&["timed out", "no leader", "leader changed"]) {
        "; check that the member has a quorum"
    } else {
        ""
    }
}

impl From<reqwest::Error> for Error {
    fn from(error: reqwest::Error) -> Error {
        if is_not_tls(&error) {
            return Error::NotTls;
        }
        match tls_error_text(&error) {
            Some(_) if is_alert(&error) => {
                Error::Tls("etcd requires a client certificate that it trusts".to_owned())
            }
            Some(text) => Error::Tls(printable(&text)),
            None if error.is_connect() => Error::Connect,
            None if error.is_timeout() => Error::Timeout,
            None => Error::Closed,
        }
    }
}

pub(super) struct Channel {
    pub(super) url: String,
    pub(super) token: Option<HeaderValue>,
    client: reqwest::Client,
}

impl Channel {
    pub(super) fn new(url: &str, files: &ClientFiles) -> anyhow::Result<Channel> {
        let mut tls = files.config().map_err(usage)?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let builder = remora_http::client_builder(tls)
            .http2_prior_knowledge()
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(IDLE_TIMEOUT);
        let client = builder.build().context("cannot set up the HTTP client")?;
        Ok(Channel { url: url.to_owned(), token: None, client })
    }

    pub(super) async fn call<C: Call>(&self, request: &C) -> Result<C::Response, Error> {
        for delay in retry_delays() {
            match self.attempt(request).await {
                Err(Error::Status { message, .. })
                    if TRANSIENT.iter().any(|text| message.ends_with(text)) =>
                {
                    tokio::time::sleep(delay).await
                }
                result => return result,
            }
        }
        self.attempt(request).await
    }

    async fn attempt<C: Call>(&self, request: &C) -> Result<C::Response, Error> {
        let mut response = None;
        self.stream(C::METHOD, request, |message| {
            response = Some(message);
            Ok(())
        })
        .await?;
        response.ok_or(Error::NotEtcd)
    }

    /// Calls a method, and passes each response to `receive`.
    pub(super) async fn stream<R: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
        mut receive: impl FnMut(R) -> anyhow::Result<()>,
    ) -> Result<(), Error> {
        let mut decode = |message: Bytes| {
            receive(R::decode(message).map_err(|_| Error::NotEtcd)?).map_err(Error::Receiver)
        };
        self.exchange(method, request.encode_to_vec(), &mut decode).await
    }

    /// The part of a call that needs no message type, so that it is compiled once.
    async fn exchange(
        &self,
        method: &str,
        message: Vec<u8>,
        receive: &mut dyn FnMut(Bytes) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let body = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        let mut request = self.client.post(format!("{}/etcdserverpb.{method}", self.url));
        request = request.header("content-type", "application/grpc").header("te", "trailers");
        if let Some(token) = &self.token {
            request = request.header("token", token);
        }
        let response = http::Response::from(request.body(body).send().await?);
        let (head, mut body) = response.into_parts();
        if let Some(status) = parse_status(&head.headers) {
            return status;
        }
        if !head.status.is_success() {
            return Err(Error::NotEtcd);
        }
        let mut buffer = BytesMut::new();
        while let Some(frame) = body.frame().await {
            let frame = frame?;
            if let Some(status) = frame.trailers_ref().and_then(parse_status) {
                return status;
            }
            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            while let Some(message) = take_message(&mut buffer)? {
                receive(message)?;
            }
        }
        Err(Error::Closed)
    }
}

fn parse_status(headers: &HeaderMap) -> Option<Result<(), Error>> {
    let text = |name| headers.get(name)?.to_str().ok();
    let code = text("grpc-status")?.parse().ok()?;
    let message = text("grpc-message").unwrap_or("the request failed").replace("%20", " ");
    Some(if code == 0 { Ok(()) } else { Err(Error::Status { code, message }) })
}

/// Removes the first message from the buffer, if it is complete.
fn take_message(buffer: &mut BytesMut) -> Result<Option<Bytes>, Error> {
    let Some(&[is_compressed, ref len @ ..]) = buffer.first_chunk::<PREFIX>() else {
        return Ok(None);
    };
    let len = u32::from_be_bytes(*len) as usize;
    if is_compressed != 0 || len > limits::CLI_RESPONSE {
        return Err(Error::NotEtcd);
    }
    if buffer.len() < PREFIX + len {
        return Ok(None);
    }
    buffer.advance(PREFIX);
    Ok(Some(buffer.split_to(len).freeze()))
}
