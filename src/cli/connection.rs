//! The flags and environment variables that select an agent and authenticate to it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use http::HeaderValue;
use parking_lot::Mutex;
use zeroize::Zeroizing;

use remora_client::{Client, Config, Endpoint, UserLogin, parse_endpoint};
use remora_model::{bare, decode_text, without_line_end};
use remora_tls::ClientFiles;

use super::{CliError, Result, referral, translated_arguments};

const DEFAULT_ADDRESS: &str = "127.0.0.1:8500";
/// Where the configs of `remora init` and `remora app` put `http.control_socket`.
pub(in crate::cli) const CONTROL_SOCKET: &str = "/run/remora/control.sock";

/// The flags that select an agent and authenticate to it.
#[derive(clap::Args, Clone)]
pub(in crate::cli) struct ApiArgs {
    /// Address of the agent: host:port, https://host:port or unix:/path. Of several servers, separated
    /// by commas, the first with a quorum is used [env: REMORA_HTTP_ADDR, then CONSUL_HTTP_ADDR]
    /// [default: the control socket if you may open it, else 127.0.0.1:8500]
    #[arg(long, value_name = "ADDR")]
    http_addr: Option<String>,
    /// CA certificates for the agent's certificate, PEM [default: the system's] [env:
    /// REMORA_CACERT, then CONSUL_CACERT]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Client certificate, PEM [env: REMORA_CLIENT_CERT, then CONSUL_CLIENT_CERT]
    #[arg(long, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// Private key of the client certificate, PEM [env: REMORA_CLIENT_KEY, then CONSUL_CLIENT_KEY]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// ACL token or login token to authenticate with. Without one, REMORA_USER and REMORA_PASSWORD
    /// log in as a user of etcd [env: REMORA_TOKEN, then CONSUL_HTTP_TOKEN]
    #[arg(long, value_name = "TOKEN")]
    token: Option<String>,
    /// File with that token [env: REMORA_TOKEN_FILE, then CONSUL_HTTP_TOKEN_FILE]
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// Linked datacenter whose services, keys or ACLs to use [default: the agent's own]
    #[arg(long, value_name = "NAME")]
    datacenter: Option<String>,
}

/// Returns an environment variable without surrounding space and quotes. An empty one counts as
/// unset.
pub(in crate::cli) fn env_var(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    Some(bare(&value).to_owned()).filter(|value| !value.is_empty())
}

/// Returns the secret in a token file, which may hold the whole output of `acl bootstrap`.
fn secret_in(text: &str) -> &str {
    text.lines().find_map(|line| line.strip_prefix("SecretID:")).map_or(text, str::trim)
}

/// Reads the token in a file. `from` is the flag or variable that has the path.
pub(in crate::cli) fn read_token_file(from: &str, file: &Path) -> Result<String> {
    // A pipe can be read only once.
    static READ: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());
    let known = READ.lock().get(file).cloned();
    let bytes = known.map_or_else(|| fs::read(file), Ok);
    let bytes = bytes.with_context(|| format!("{from}: cannot read {}", file.display()));
    let bytes = bytes.map_err(CliError::usage)?;
    if !file.is_file() {
        READ.lock().insert(file.to_owned(), bytes.clone());
    }
    let text = decode_text(&bytes);
    let text = text.ok_or_else(|| anyhow!("{from}: {}: the file is not text", file.display()));
    Ok(bare(secret_in(&text.map_err(CliError::usage)?)).to_owned())
}

/// Looks up an environment variable.
type Environment = fn(&str) -> Option<String>;

/// Returns the file from the flag, or else from the first variable that is set.
fn named_file(
    env_var: Environment,
    flag: &str,
    given: Option<&PathBuf>,
    variables: [&str; 2],
) -> Option<NamedFile> {
    let from = |name: &str| env_var(name).map(|value| (name.to_owned(), PathBuf::from(value)));
    let given = given.map(|file| (flag.to_owned(), file.clone()));
    given.or_else(|| variables.into_iter().find_map(from))
}

/// The name of a flag or environment variable, and the path that it holds.
type NamedFile = (String, PathBuf);

impl ApiArgs {
    pub(in crate::cli) fn open(&self) -> Result<Client> {
        let [ours, theirs] = ["REMORA_HTTP_ADDR", "CONSUL_HTTP_ADDR"]
            .map(|name| env_var(name).map(|address| parse_endpoint(&address, false)));
        // With two addresses, as during a migration, Consul's token belongs to the other one.
        if ours.zip(theirs).is_some_and(|(ours, theirs)| ours != theirs) {
            return self.open_in(|name| env_var(name).filter(|_| !name.contains("HTTP_TOKEN")));
        }
        self.open_in(env_var)
    }

    /// Returns the credential that a variable yields for the source of an import, unless it is one
    /// of Remora's. Remora's clients use Consul's and etcd's variables too, so only the value tells.
    pub(in crate::cli) fn unless_own(&self, variable: &str, value: String) -> Option<String> {
        // Also the tokens that another one overrides.
        let files = [self.token_file.clone(), env_var("REMORA_TOKEN_FILE").map(PathBuf::from)];
        let in_files = files.map(|file| read_token_file("", &file?).ok());
        let as_user = env_var("ETCDCTL_USER").and_then(|user| match user.as_str() {
            "token" => env_var("ETCDCTL_PASSWORD"),
            login => login.strip_prefix("token:").map(str::to_owned),
        });
        let own =
            [self.token.clone(), env_var("REMORA_TOKEN"), as_user].into_iter().chain(in_files);
        let password = value.split_once(':').map_or(value.as_str(), |(_, password)| password);
        // Without Remora's own variables, Consul's may describe the target.
        let is_of_target = variable.starts_with("CONSUL_")
            && env_var("REMORA_HTTP_ADDR").is_none()
            && self.http_addr.is_some()
            && self.http_addr == env_var("CONSUL_HTTP_ADDR");
        if is_of_target
            || own.flatten().any(|token| [bare(&value), bare(password)].contains(&bare(&token)))
        {
            note!("ignoring {variable}, which has Remora's token: if both share it, use a flag");
            return None;
        }
        Some(value)
    }

    /// Ignores the `CONSUL_*` variables, for a command in which they describe a real Consul.
    pub(in crate::cli) fn open_beside_consul(&self) -> Result<Client> {
        self.open_in(|name| env_var(name).filter(|_| !name.starts_with("CONSUL_")))
    }

    fn open_in(&self, env_var: Environment) -> Result<Client> {
        let address = self
            .http_addr
            .clone()
            .or_else(|| env_var("REMORA_HTTP_ADDR"))
            .or_else(|| env_var("CONSUL_HTTP_ADDR"))
            .unwrap_or_else(default_address);
        let files = self.client_files(env_var).map_err(CliError::usage)?;
        let ssl = env_var("CONSUL_HTTP_SSL").is_some_and(|value| is_true(&value));
        let token = self.resolve_token(env_var)?;
        let (endpoint, fallbacks) = parse_addresses(&address, ssl).map_err(CliError::usage)?;
        if let Some(Token { from, .. }) = &token
            && from.ends_with("_TOKEN_FILE")
            && fallbacks
                .iter()
                .chain([&endpoint])
                .any(|to| leaves_cluster(from, to, &files, env_var))
        {
            let text = anyhow!(
                "{from} is not sent to {address}, which its cluster's CA does not verify: use --token-file"
            );
            return Err(CliError::usage(text));
        }
        let config = Config {
            user: if token.is_none() { user_login()? } else { None },
            endpoint,
            fallbacks,
            tls: files.config().map_err(CliError::usage)?,
            authorization: token.as_ref().map(Token::header).transpose()?,
            datacenter: self.datacenter.clone().filter(|name| !name.is_empty()),
            explain_referral: |agent, server| {
                referral::explain(agent, server, &translated_arguments())
            },
        };
        Ok(Client::new(config).context("cannot set up the HTTP client")?)
    }

    /// Returns these flags with another token.
    pub(in crate::cli) fn with_token(&self, token: &str) -> ApiArgs {
        ApiArgs { token: Some(token.to_owned()), token_file: None, ..self.clone() }
    }

    /// Returns the given flags as arguments, for a child process that connects to the same agent.
    pub(in crate::cli) fn arguments(&self) -> Vec<OsString> {
        let texts = [
            ("--http-addr", &self.http_addr),
            ("--token", &self.token),
            ("--datacenter", &self.datacenter),
        ];
        let texts = texts.map(|(flag, value)| (flag, value.as_ref().map(OsString::from)));
        let files = [
            ("--ca-file", &self.ca_file),
            ("--cert-file", &self.cert_file),
            ("--key-file", &self.key_file),
            ("--token-file", &self.token_file),
        ];
        let files = files.map(|(flag, file)| (flag, file.as_ref().map(OsString::from)));
        let given = texts.into_iter().chain(files);
        given.filter_map(|(flag, value)| Some([flag.into(), value?])).flatten().collect()
    }

    /// Returns the token. Flags take precedence over the environment, and a token over a token
    /// file.
    fn resolve_token(&self, env_var: Environment) -> Result<Option<Token>> {
        let token = |from: &str, text: &str| {
            let token = Token { from: from.to_owned(), secret: bare(text).to_owned() };
            Some(token).filter(|token| !token.secret.is_empty())
        };
        if let Some(text) = &self.token {
            return Ok(token("--token", text));
        }
        let given = self.token_file.as_ref();
        if given.is_none() {
            let from_env =
                ["REMORA_TOKEN", "CONSUL_HTTP_TOKEN"].map(|name| token(name, &env_var(name)?));
            if let Some(token) = from_env.into_iter().flatten().next() {
                return Ok(Some(token));
            }
        }
        let variables = ["REMORA_TOKEN_FILE", "CONSUL_HTTP_TOKEN_FILE"];
        let Some((from, file)) = named_file(env_var, "--token-file", given, variables) else {
            return Ok(None);
        };
        Ok(token(&from, &read_token_file(&from, &file)?))
    }

    fn client_files(&self, env_var: Environment) -> anyhow::Result<ClientFiles> {
        let ca = self.ca_file.as_ref();
        let ca = named_file(env_var, "--ca-file", ca, ["REMORA_CACERT", "CONSUL_CACERT"]);
        let cert = self.cert_file.as_ref();
        let cert =
            named_file(env_var, "--cert-file", cert, ["REMORA_CLIENT_CERT", "CONSUL_CLIENT_CERT"]);
        let key = self.key_file.as_ref();
        let key =
            named_file(env_var, "--key-file", key, ["REMORA_CLIENT_KEY", "CONSUL_CLIENT_KEY"]);
        let pair = match (cert, key) {
            (None, None) => None,
            (Some(cert), Some(key)) => Some([cert, key]),
            (Some((name, _)), None) => bail!("{name} needs --key-file as well"),
            (None, Some((name, _))) => bail!("{name} needs --cert-file as well"),
        };
        Ok(ClientFiles { ca, pair, skip_verify: false })
    }
}

/// Returns whether a CA identifies the cluster of the token file in `variable`, and the agent need not
/// have a certificate of that CA. An agent on this host may belong to any cluster.
fn leaves_cluster(
    variable: &str,
    to: &Endpoint,
    files: &ClientFiles,
    env_var: Environment,
) -> bool {
    // `remora init` puts the CA beside the token, which no other variable can change.
    let token = env_var(variable).map(PathBuf::from).filter(|it| it.ends_with("management-token"));
    let beside = token.map(|it| it.with_file_name("ca.crt")).filter(|it| it.exists());
    let Some(ca) = beside.or(env_var("REMORA_CACERT").map(PathBuf::from)) else { return false };
    !to.base.starts_with("https:")
        || files
            .ca
            .as_ref()
            .is_none_or(|(_, used)| *used != ca && fs::read(used).ok() != fs::read(&ca).ok())
}

/// Parses a list of addresses into the first one and the others. The path of a socket may have commas.
fn parse_addresses(text: &str, ssl: bool) -> anyhow::Result<(Endpoint, Vec<Endpoint>)> {
    let is_socket = text.trim_start().starts_with("unix:");
    let Some((first, others)) = text.split_once(',').filter(|_| !is_socket) else {
        return Ok((parse_endpoint(text, ssl)?, Vec::new()));
    };
    let others = others.split(',').map(|address| parse_endpoint(address, ssl));
    let others = others.collect::<std::result::Result<Vec<_>, _>>()?;
    if others.iter().any(|it| it.socket.is_some()) {
        bail!("{text:?}: a unix socket cannot be one of several addresses");
    }
    Ok((parse_endpoint(first, ssl)?, others))
}

/// Returns a client of this host's packaged agent, whatever the environment specifies.
pub(in crate::cli) fn open_control_socket() -> Result<Client> {
    let config = Config {
        endpoint: parse_endpoint(&format!("unix:{CONTROL_SOCKET}"), false)?,
        fallbacks: Vec::new(),
        tls: ClientFiles::default().config()?,
        authorization: None,
        user: None,
        datacenter: None,
        explain_referral: |agent, server| referral::explain(agent, server, &[]),
    };
    Ok(Client::new(config).context("cannot set up the HTTP client")?)
}

fn default_address() -> String {
    match UnixStream::connect(CONTROL_SOCKET) {
        Ok(_) => format!("unix:{CONTROL_SOCKET}"),
        Err(_) => DEFAULT_ADDRESS.to_owned(),
    }
}

/// The ACL token or login token to authenticate with.
struct Token {
    /// The flag or environment variable that the token came from.
    from: String,
    secret: String,
}

impl Token {
    fn header(&self) -> Result<HeaderValue> {
        let Token { from, secret } = self;
        let bearer = HeaderValue::from_bytes(format!("Bearer {secret}").as_bytes());
        let what = "invalid token: it contains a control character";
        let mut bearer = bearer.map_err(|_| CliError::usage(anyhow!("{from}: {what}")))?;
        bearer.set_sensitive(true);
        Ok(bearer)
    }
}

/// Returns the user of etcd in `REMORA_USER` and `REMORA_PASSWORD`.
fn user_login() -> Result<Option<UserLogin>> {
    let Some(name) = env_var("REMORA_USER") else { return Ok(None) };
    let password = std::env::var("REMORA_PASSWORD").map(Zeroizing::new);
    let password =
        password.map_err(|_| CliError::usage(anyhow!("REMORA_USER needs REMORA_PASSWORD")))?;
    Ok(Some(UserLogin::new(name, Zeroizing::new(without_line_end(&password).to_owned()))))
}

/// Returns whether Consul's clients parse the value as true.
pub(in crate::cli) fn is_true(value: &str) -> bool {
    ["1", "t", "true"].iter().any(|word| value.eq_ignore_ascii_case(word))
}
