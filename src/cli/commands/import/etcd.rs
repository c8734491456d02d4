//! `remora import etcd`, with etcdctl's flags and `ETCDCTL_*` variables.

use std::path::PathBuf;

use anyhow::{anyhow, bail};
use url::Url;
use zeroize::Zeroizing;

use remora_admin_api::ImportParams;
use remora_import::Console;
use remora_import::etcd::{self, Connection, Login};
use remora_tls::ClientFiles;

use super::ImportArgs;
use crate::cli::connection::ApiArgs;
use crate::cli::{CliError, Result};

#[derive(clap::Args)]
#[group(skip)]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    import: ImportArgs,
    /// With --force, also overwrite or bring back the users and roles of an earlier import
    #[arg(long, requires = "force", conflicts_with = "roll_back")]
    with_access: bool,
    #[command(flatten)]
    etcd: ConnectionArgs,
}

pub(super) async fn run(args: &Args, console: &dyn Console) -> Result {
    let connection = args.etcd.resolve(&args.import.common.api).map_err(CliError::usage)?;
    let ImportArgs { force, dry_run, roll_back, ref common, .. } = args.import;
    let params =
        ImportParams { force, with_access: args.with_access, dry_run, ..ImportParams::default() };
    let mut api = common.api.open()?;
    api.retries = true;
    if roll_back {
        return args.import.finish(etcd::roll_back(&connection, api, params, console).await?);
    }
    args.import.finish(etcd::import(&connection, api, params, console).await?)
}

#[derive(clap::Args)]
#[command(next_help_heading = "Connection to etcd")]
struct ConnectionArgs {
    /// Client URLs of etcd's members, separated by commas. The first that works is used
    #[arg(long, alias = "endpoints", env = "ETCDCTL_ENDPOINTS", value_name = "URL")]
    #[arg(required = true, value_delimiter = ',')]
    from: Vec<String>,
    /// CA certificates for etcd's certificate, PEM [default: the system's] [env: ETCDCTL_CACERT]
    #[arg(long, value_name = "FILE")]
    cacert: Option<String>,
    /// Client certificate for etcd, PEM [env: ETCDCTL_CERT]
    #[arg(long, value_name = "FILE")]
    cert: Option<String>,
    /// Private key of that certificate, PEM [env: ETCDCTL_KEY]
    #[arg(long, value_name = "FILE")]
    key: Option<String>,
    /// User of etcd with the role root [env: ETCDCTL_USER]
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    user: Option<String>,
    /// Password of that user [env: ETCDCTL_PASSWORD]
    #[arg(long)]
    password: Option<String>,
    /// Accept any certificate from etcd
    #[arg(long, env = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY", value_name = "BOOL")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = clap::builder::FalseyValueParser::new(), hide_possible_values = true)]
    insecure_skip_tls_verify: Option<bool>,
}

impl ConnectionArgs {
    fn resolve(&self, target: &ApiArgs) -> anyhow::Result<Connection> {
        let file =
            |flag, given| setting(flag, given).map(|(name, path)| (name, PathBuf::from(path)));
        let pair = match (file("cert", &self.cert), file("key", &self.key)) {
            (None, None) => None,
            (Some(cert), Some(key)) => Some([cert, key]),
            (Some((name, _)), None) => bail!("{name} needs --key as well"),
            (None, Some((name, _))) => bail!("{name} needs --cert as well"),
        };
        let skip_verify = self.insecure_skip_tls_verify.unwrap_or(false);
        let files = ClientFiles { ca: file("cacert", &self.cacert), pair, skip_verify };
        let has_tls = files.ca.is_some() || files.pair.is_some() || skip_verify;
        let endpoints = self.from.iter().map(|text| parse_endpoint(text.trim(), has_tls));
        let password = credential(target, "password", &self.password);
        let login = credential(target, "user", &self.user).map(|user| parse_login(&user, password));
        Ok(Connection {
            endpoints: endpoints.collect::<anyhow::Result<_>>()?,
            files,
            login: login.transpose()?,
        })
    }
}

/// Returns the origin and the value of a flag, or else of its variable. Empty counts as unset.
fn setting(flag: &str, given: &Option<String>) -> Option<(String, String)> {
    let variable = format!("ETCDCTL_{}", flag.to_uppercase());
    let found = given.clone().map(|value| (format!("--{flag}"), value));
    let found = found.or_else(|| std::env::var(&variable).ok().map(|value| (variable, value)));
    found.filter(|(_, value)| !value.is_empty())
}

fn credential(target: &ApiArgs, flag: &str, given: &Option<String>) -> Option<String> {
    let (origin, value) = setting(flag, given)?;
    if given.is_some() { Some(value) } else { target.unless_own(&origin, value) }
}

/// As in etcdctl, an address without a scheme uses TLS if a TLS flag is set.
fn parse_endpoint(text: &str, has_tls: bool) -> anyhow::Result<String> {
    let scheme = if has_tls { "https" } else { "http" };
    let full = if text.contains("://") { text.to_owned() } else { format!("{scheme}://{text}") };
    let url = Url::parse(&full).ok().filter(|url| {
        ["http", "https"].contains(&url.scheme()) && url.path() == "/" && !full.contains('@')
    });
    // The text is not repeated, because it may contain a password.
    let url = url.ok_or_else(|| anyhow!("--from: expected host:port, or http[s]://host:port"))?;
    Ok(url.origin().ascii_serialization())
}

/// As in etcdctl, the name may contain a colon if the password is separate.
fn parse_login(user: &str, password: Option<String>) -> anyhow::Result<Login> {
    let (name, password) = match (password, user.split_once(':')) {
        (Some(password), _) => (user, password),
        (None, Some((name, password))) => (name, password.to_owned()),
        (None, None) => bail!("--user needs a password: set ETCDCTL_PASSWORD or --password"),
    };
    Ok(Login { name: name.to_owned(), password: Zeroizing::new(password) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_and_logins_are_parsed_as_by_etcdctl() {
        for (text, has_tls, expected) in [
            ("a:2379", false, Some("http://a:2379")),
            ("[::1]:2379", true, Some("https://[::1]:2379")),
            ("http://a:2379/", true, Some("http://a:2379")),
            ("http://root:secret@a:2379", false, None),
            ("backups/etcd.db", false, None),
            ("", false, None),
        ] {
            assert_eq!(parse_endpoint(text, has_tls).ok().as_deref(), expected, "{text}");
        }
        let parse = |user, password: Option<&str>| {
            let login = parse_login(user, password.map(str::to_owned)).ok()?;
            Some(format!("{} {}", login.name, login.password.as_str()))
        };
        assert_eq!(parse("a:b:c", None).as_deref(), Some("a b:c"));
        assert_eq!(parse("a:b", Some("c")).as_deref(), Some("a:b c"));
        assert_eq!(parse("a", None), None);
    }
}
