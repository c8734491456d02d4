//! The flags and `CONSUL_*` variables that select the source of an import.

use std::path::PathBuf;

use anyhow::{Context as _, anyhow};
use http::HeaderValue;

use remora_client::parse_endpoint;
use remora_import::consul::{Connection, Consul};
use remora_tls::ClientFiles;

use crate::cli::connection::{ApiArgs, env_var, is_true, read_token_file};
use crate::cli::{CliError, Result};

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

impl SourceArgs {
    pub(super) fn open(&self, target: &ApiArgs) -> Result<Consul> {
        let address = self.from.clone().or_else(|| env_var("CONSUL_HTTP_ADDR"));
        let address = address.ok_or_else(|| usage("specify Consul's address with --from"))?;
        let ssl = env_var("CONSUL_HTTP_SSL").is_some_and(|value| is_true(&value));
        // The certificates of a directory are in a temporary file until the client is built.
        let (tls, _bundle) = self.tls()?;
        Ok(Consul::new(Connection {
            endpoint: parse_endpoint(&address, ssl).map_err(CliError::usage)?,
            tls,
            token: self.token_header(target)?,
            server_name: self
                .from_server_name
                .clone()
                .or_else(|| env_var("CONSUL_TLS_SERVER_NAME")),
            basic_auth: self.from_auth.clone().or_else(|| credential(target, "CONSUL_HTTP_AUTH")),
        })?)
    }

    /// As in Consul's commands, flags take precedence, and the variable of a file over a token.
    fn token_header(&self, target: &ApiArgs) -> Result<Option<HeaderValue>> {
        let file = named_file("--from-token-file", &self.from_token_file, "CONSUL_HTTP_TOKEN_FILE");
        let token = match (&self.from_token, file) {
            (Some(token), _) => Some(token.clone()),
            (None, Some((name, file))) if self.from_token_file.is_none() => {
                target.unless_own(&name, read_token_file(&name, &file)?)
            }
            (None, file) => file.map(|(name, file)| read_token_file(&name, &file)).transpose()?,
        };
        let token = token.or_else(|| credential(target, "CONSUL_HTTP_TOKEN"));
        let Some(token) = token else { return Ok(None) };
        let mut value = HeaderValue::from_bytes(token.as_bytes())
            .map_err(|_| usage("Consul's token contains a control character"))?;
        value.set_sensitive(true);
        Ok(Some(value))
    }

    fn tls(&self) -> Result<(ClientFiles, Option<tempfile::NamedTempFile>)> {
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
        let bundle = directory.map(|directory| {
            bundle_of(&directory).with_context(|| format!("CONSUL_CAPATH: cannot read {directory}"))
        });
        let bundle = bundle.transpose().map_err(CliError::usage)?;
        let ca = ca.or_else(|| Some(("CONSUL_CAPATH".to_owned(), bundle.as_ref()?.path().into())));
        let skip_verify = env_var("CONSUL_HTTP_SSL_VERIFY")
            .is_some_and(|value| ["0", "f", "false"].contains(&&*value.to_ascii_lowercase()));
        Ok((ClientFiles { ca, pair, skip_verify }, bundle))
    }
}

fn credential(target: &ApiArgs, variable: &str) -> Option<String> {
    target.unless_own(variable, env_var(variable)?)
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
fn bundle_of(directory: &str) -> std::io::Result<tempfile::NamedTempFile> {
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
}
