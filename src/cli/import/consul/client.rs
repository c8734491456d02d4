//! Read-only client of the Consul agent that is the source of an import.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode};
use reqwest::Url;
use serde::de::DeserializeOwned;

use remora_net::ClientFiles;
use remora_text::printable;

use crate::cli::api::{TransportFailure, env_var, is_true, parse_endpoint, read_token_file};
use crate::cli::{CliError, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a request. It covers a blocking query, and a list of all keys.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(360);
/// Maximum number of characters of Consul's error text that are shown.
const MAX_ERROR_TEXT: usize = 200;

/// The flags that select the Consul agent and authenticate to it.
#[derive(clap::Args)]
#[command(next_help_heading = "Consul")]
pub(super) struct SourceArgs {
    /// Address of a Consul agent: host:port, https://host:port or unix:/path [env:
    /// CONSUL_HTTP_ADDR]. Here, the CONSUL_* variables never apply to Remora
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Consul's management token [env: CONSUL_HTTP_TOKEN]
    #[arg(long, value_name = "TOKEN")]
    from_token: Option<String>,
    /// File with that token [env: CONSUL_HTTP_TOKEN_FILE]
    #[arg(long, value_name = "FILE", conflicts_with = "from_token")]
    from_token_file: Option<PathBuf>,
    /// CA certificates for Consul's certificate, PEM [env: CONSUL_CACERT, then CONSUL_CAPATH]
    #[arg(long, value_name = "FILE")]
    from_ca_file: Option<PathBuf>,
    /// Client certificate for Consul, PEM [env: CONSUL_CLIENT_CERT]
    #[arg(long, value_name = "FILE")]
    from_cert_file: Option<PathBuf>,
    /// Private key of that certificate, PEM [env: CONSUL_CLIENT_KEY]
    #[arg(long, value_name = "FILE")]
    from_key_file: Option<PathBuf>,
    /// Host name to expect in Consul's certificate [env: CONSUL_TLS_SERVER_NAME]
    #[arg(long, value_name = "NAME")]
    from_server_name: Option<String>,
    /// Basic authentication for a proxy in front of Consul [env: CONSUL_HTTP_AUTH]
    #[arg(long, value_name = "USER:PASSWORD")]
    from_auth: Option<String>,
}

pub(super) struct Consul {
    client: reqwest::Client,
    base: String,
    /// The address as messages show it.
    pub(super) label: String,
    basic_auth: Option<String>,
}

/// A response of Consul.
pub(super) struct Response {
    pub(super) status: StatusCode,
    pub(super) body: Bytes,
    /// The index for the next blocking query, or 0.
    pub(super) index: u64,
}

impl SourceArgs {
    pub(super) fn open(&self) -> Result<Consul> {
        let address = self.from.clone().or_else(|| env_var("CONSUL_HTTP_ADDR"));
        let address = address.ok_or_else(|| usage("specify Consul's address with --from"))?;
        let ssl = env_var("CONSUL_HTTP_SSL").is_some_and(|value| is_true(&value));
        let endpoint = parse_endpoint(&address, ssl).map_err(usage)?;
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(self.tls()?)
            .default_headers(self.token_header()?)
            // A redirect would carry the token to another host.
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT);
        if let Some(socket) = endpoint.socket {
            builder = builder.unix_socket(socket);
        }
        let mut base = endpoint.base;
        let name = self.from_server_name.clone().or_else(|| env_var("CONSUL_TLS_SERVER_NAME"));
        if let Some(name) = name.filter(|_| base.starts_with("https:")) {
            let (renamed, addresses) = with_server_name(&base, &name)?;
            builder = builder.resolve_to_addrs(&name, &addresses);
            base = renamed;
        }
        let client = builder.build().context("cannot set up the HTTP client")?;
        let basic_auth = self.from_auth.clone().or_else(|| env_var("CONSUL_HTTP_AUTH"));
        Ok(Consul { client, base, label: endpoint.label, basic_auth })
    }

    /// As in Consul's commands, flags take precedence, and the variable of a file over a token.
    fn token_header(&self) -> Result<HeaderMap> {
        let file = named_file("--from-token-file", &self.from_token_file, "CONSUL_HTTP_TOKEN_FILE");
        let token = match (&self.from_token, file) {
            (Some(token), _) => Some(token.clone()),
            (None, Some((name, file))) => Some(read_token_file(&name, &file)?),
            (None, None) => env_var("CONSUL_HTTP_TOKEN"),
        };
        let mut headers = HeaderMap::new();
        if let Some(token) = token {
            let mut value = HeaderValue::from_str(&token)
                .map_err(|_| usage("Consul's token contains a control character"))?;
            value.set_sensitive(true);
            headers.insert("x-consul-token", value);
        }
        Ok(headers)
    }

    fn tls(&self) -> Result<impl std::any::Any + use<>> {
        let cert = named_file("--from-cert-file", &self.from_cert_file, "CONSUL_CLIENT_CERT");
        let key = named_file("--from-key-file", &self.from_key_file, "CONSUL_CLIENT_KEY");
        let pair = match (cert, key) {
            (None, None) => None,
            (Some(cert), Some(key)) => Some([cert, key]),
            (Some((name, _)), None) => return Err(usage(format!("{name} needs --from-key-file"))),
            (None, Some((name, _))) => return Err(usage(format!("{name} needs --from-cert-file"))),
        };
        let ca = named_file("--from-ca-file", &self.from_ca_file, "CONSUL_CACERT");
        let directory = env_var("CONSUL_CAPATH").filter(|_| ca.is_none());
        let bundle = directory.map(|directory| bundle_of(&directory)).transpose()?;
        let ca = ca.or_else(|| Some(("CONSUL_CAPATH".to_owned(), bundle.as_ref()?.path().into())));
        let skip_verify = env_var("CONSUL_HTTP_SSL_VERIFY")
            .is_some_and(|value| ["0", "f", "false"].contains(&&*value.to_ascii_lowercase()));
        ClientFiles { ca, pair, skip_verify }.config().map_err(CliError::usage)
    }
}

fn usage(message: impl Into<String>) -> CliError {
    CliError::usage(anyhow!(message.into()))
}

/// Returns a path with the name of the flag or variable that it came from.
fn named_file(flag: &str, given: &Option<PathBuf>, variable: &str) -> Option<(String, PathBuf)> {
    let given = given.clone().map(|path| (flag.to_owned(), path));
    given.or_else(|| Some((variable.to_owned(), env_var(variable)?.into())))
}

/// Joins the certificates of a directory in one temporary file.
fn bundle_of(directory: &str) -> Result<tempfile::NamedTempFile> {
    let join = || -> std::io::Result<_> {
        let mut text = Vec::new();
        for entry in std::fs::read_dir(directory)? {
            let path = entry?.path();
            if path.is_file() {
                text.extend(std::fs::read(path)?);
                text.push(b'\n');
            }
        }
        let bundle = tempfile::NamedTempFile::new()?;
        std::fs::write(&bundle, text)?;
        Ok(bundle)
    };
    join()
        .with_context(|| format!("CONSUL_CAPATH: cannot read {directory}"))
        .map_err(CliError::usage)
}

/// Returns the URL with `name` as its host, and the addresses of the host that it had.
fn with_server_name(base: &str, name: &str) -> Result<(String, Vec<SocketAddr>)> {
    let mut url = Url::parse(base)?;
    let addresses = url.socket_addrs(|| None).map_err(|_| anyhow!("cannot resolve {base}"))?;
    // An IP address is never resolved, so the connection would go there instead.
    let is_elsewhere = |ip: IpAddr| addresses.iter().all(|address| address.ip() != ip);
    if name.parse().is_ok_and(is_elsewhere) || url.set_host(Some(name)).is_err() {
        return Err(usage(format!("the TLS server name {name:?} is not a host name")));
    }
    Ok((url.as_str().trim_end_matches('/').to_owned(), addresses))
}

impl Consul {
    /// Returns the JSON of a successful response, and its index. `path` includes the query.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<(T, u64)> {
        let response = self.send(path).await?;
        Ok((self.decode(path, &response)?, response.index))
    }

    /// Returns the response, whatever its status. One that ACLs have filtered is an error.
    pub(super) async fn send(&self, path: &str) -> Result<Response> {
        self.exchange(path, self.client.get(format!("{}{path}", self.base))).await
    }

    /// Like [`Consul::send`], for a route that takes its question as a body.
    pub(super) async fn post(&self, path: &str, body: Vec<u8>) -> Result<Response> {
        self.exchange(path, self.client.post(format!("{}{path}", self.base)).body(body)).await
    }

    async fn exchange(&self, path: &str, mut request: reqwest::RequestBuilder) -> Result<Response> {
        if let Some(auth) = &self.basic_auth {
            let (user, password) = auth.split_once(':').unwrap_or((auth, ""));
            request = request.basic_auth(user, Some(password));
        }
        let response = request.send().await.map_err(|error| self.failure(&error))?;
        let header = |name| response.headers().get(name)?.to_str().ok();
        if header("x-consul-results-filtered-by-acls") == Some("true") {
            return Err(anyhow!("Consul hides results of {}: {USE_MANAGEMENT}", route(path)).into());
        }
        let index = header("x-consul-index").and_then(|index| index.parse().ok()).unwrap_or(0);
        let status = response.status();
        let body = response.bytes().await.map_err(|error| self.failure(&error))?;
        Ok(Response { status, body, index })
    }

    /// Decodes a successful response. Any other is an error with Consul's text.
    pub(super) fn decode<T: DeserializeOwned>(&self, path: &str, response: &Response) -> Result<T> {
        self.check(path, response)?;
        serde_json::from_slice(&response.body).map_err(|_| {
            let label = &self.label;
            anyhow!("the response of {label} to {} is damaged or not Consul's", route(path)).into()
        })
    }

    /// Fails with Consul's text unless the response is successful.
    pub(super) fn check(&self, path: &str, response: &Response) -> Result {
        let status = response.status;
        if status.is_success() {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&response.body);
        let text = printable(&text.trim().chars().take(MAX_ERROR_TEXT).collect::<String>());
        let error =
            anyhow!("Consul at {} responds to {} with {status}: {text}", self.label, route(path));
        let hint = (status == StatusCode::FORBIDDEN).then(|| USE_MANAGEMENT.to_owned());
        Err(CliError::from(error).with_hint(hint))
    }

    fn failure(&self, error: &reqwest::Error) -> CliError {
        let why = match TransportFailure::classify(error) {
            TransportFailure::Unresolved => "its host name does not resolve; check --from".into(),
            TransportFailure::Connect(kind) => format!("{kind}; check --from"),
            TransportFailure::NotTls => "this port does not use TLS; try http://".into(),
            TransportFailure::NotHttp => "the response is not HTTP; try https://".into(),
            TransportFailure::UnknownCa => {
                "its certificate is signed by an unknown authority; specify --from-ca-file".into()
            }
            TransportFailure::AgentCertificate(why) => format!("{why}; see --from-server-name"),
            TransportFailure::ClientCertificateRequired
            | TransportFailure::ClientCertificateRejected => {
                "it requires a valid client certificate; specify --from-cert-file and \
                 --from-key-file"
                    .into()
            }
            TransportFailure::Handshake => "the TLS handshake failed".into(),
            TransportFailure::Timeout => "the request timed out".into(),
            TransportFailure::Closed => "it closed the connection".into(),
        };
        anyhow!("cannot read from Consul at {}: {why}", self.label).into()
    }
}

/// The remedy for a token that cannot read everything.
pub(super) const USE_MANAGEMENT: &str =
    "specify Consul's management token in CONSUL_HTTP_TOKEN or --from-token-file";

fn route(path: &str) -> &str {
    path.split_once('?').map_or(path, |(route, _)| route)
}
