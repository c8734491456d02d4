//! Loads the config file, and the service definitions that it refers to.

use std::fmt;
use std::path::{Path, PathBuf};

use super::definitions::services_in;
use super::error::{ConfigError, Result};
use super::schema::File;
use super::yaml::{parse_as, read};

/// Where a config comes from.
#[derive(Clone)]
pub enum Origin {
    File(PathBuf),
    /// A config that is given as text. Errors use `name` in place of a path.
    Text {
        name: &'static str,
        text: String,
    },
}

impl Origin {
    /// Loads the config, and the services from its `service_dir`.
    pub fn load(&self) -> Result<File> {
        let mut config = self.load_without_service_dir()?;
        if let Some(dir) = &config.service_dir {
            config.services.append(&mut services_in(
                dir,
                &mut config.checks,
                &mut config.warnings,
            )?);
        }
        Ok(config)
    }

    pub fn load_without_service_dir(&self) -> Result<File> {
        let mut config = match self {
            Origin::File(file) => parse(file, &read(file)?)?,
            Origin::Text { name, text } => parse(Path::new(name), text)?,
        };
        for (key, path) in config.paths() {
            *path = expand_home(key, path, std::env::home_dir())?;
        }
        Ok(config)
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::File(file) => file.display().fmt(f),
            Origin::Text { name, .. } => f.write_str(name),
        }
    }
}

/// Loads the config from a file, and the services from its `service_dir`.
pub fn load(file: &Path) -> Result<File> {
    Origin::File(file.to_owned()).load()
}

/// Expands `~` as a shell does, to the home directory of the agent's user.
fn expand_home(key: &str, path: &Path, home: Option<PathBuf>) -> Result<PathBuf> {
    if !path.as_os_str().as_encoded_bytes().starts_with(b"~") {
        return Ok(path.to_owned());
    }
    let why = match (path.strip_prefix("~"), home.filter(|home| home.is_absolute())) {
        (Ok(rest), Some(home)) => return Ok(home.join(rest)),
        (Ok(_), None) => "no HOME is set that `~` could stand for",
        (Err(_), _) => "`~user` is not supported, only `~` as in ~/a",
    };
    Err(ConfigError::setting(key, format!("{}: {why}", path.display())))
}

/// Parses a config. Errors name `file`. An empty text is the default config.
pub fn parse(file: &Path, text: &str) -> Result<File> {
    let content = |line: &str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
    if !text.lines().any(content) {
        return Ok(File::default());
    }
    parse_as(file, text)
}

#[cfg(test)]
mod tests {
    use crate::load::*;

    fn error_text(text: &str) -> String {
        let error = parse(Path::new("c.yaml"), text).expect_err(text);
        error.to_string().strip_prefix("c.yaml").unwrap().to_owned()
    }

    #[test]
    fn an_empty_section_counts_as_missing() {
        let text = "dns:\n  # listen: []\nservices:\ncluster:\n  join:\n    # - a:8300\nmeta:\n\
                    exec_checks:\nhttp: { listen: , insecure: , hosts: }\nacl:\n";
        let config = parse(Path::new("c.yaml"), text).unwrap();
        assert!(config.services.is_empty() && config.cluster.join.is_empty());
        let service = "services:\n  - name: web\n    tags:\n    checks:\n    meta:\n";
        assert_eq!(parse(Path::new("c.yaml"), service).unwrap().services.len(), 1);
    }

    #[test]
    fn a_string_is_accepted_as_a_list_of_one() {
        let text = "cluster: { join: 'a:8300' }\nservices: [{ name: web, tags: v1 }]\n";
        let config = parse(Path::new("c.yaml"), text).unwrap();
        assert_eq!(config.cluster.join, ["a:8300"]);
        assert_eq!(config.services[0].def.tags, ["v1".into()]);
    }

    /// Errors have a place, a key, and a sentence without terms of a library.
    #[test]
    fn yaml_errors_have_a_position_and_a_plain_message() {
        for (text, expected) in [
            ("node: a\nnode: b\n", ":2:1: duplicate key `node`"),
            ("node: a\n---\nnode: b\n", ":3:1: a second document begins here"),
            ("services:\n  - { name: }\n", ":2:11: services[0].name: has no value"),
            (
                "services: [{ name: web, port: 80800 }]\n",
                "services[0].port: must be a number from 0",
            ),
            ("services: [{ name: web, prot: 80 }]\n", "unknown key `prot`: write `port`"),
            ("services: [{ port: 80 }]\n", "services[0]: `name` is missing"),
            ("services: 5\n", ":1:11: services: must be a list"),
            ("dns: 5\n", ":1:6: dns: must be a block of keys"),
            ("exec_checks: maybe\n", "exec_checks: must be true or false"),
            ("role: sever\n", "role: \"sever\" is none of auto, server, edge, relay"),
            ("node:\u{a0}a\n", "a no-break space"),
            ("dns:\n\tonly_passing: true\n", "is indented by a tab"),
            ("http: { listen: [\n", "is not YAML: look here and above"),
            ("cluster: { presence_ttl: 5 }\n", "cluster.presence_ttl: \"5\" is not a duration"),
        ] {
            let error_text = error_text(text);
            assert!(error_text.contains(expected), "{text:?}: {error_text}");
        }
    }

    #[test]
    fn a_tilde_is_the_home_directory() {
        let home = || Some(PathBuf::from("/home/u"));
        let path = |path: &str, home| expand_home("data_dir", Path::new(path), home).ok();
        assert_eq!(path("~/remora", home()), Some("/home/u/remora".into()));
        assert_eq!(path("~", home()), Some("/home/u".into()));
        assert_eq!(path("/a/~b", None), Some("/a/~b".into()));
        assert!(path("~/a", None).is_none() && path("~other/a", home()).is_none());
    }

    #[test]
    fn a_tilde_is_expanded_in_every_section() {
        for key in [
            "cluster.token_file",
            "acl.token_file",
            "acl.management_token_file",
            "etcd.root_password_file",
            "http.audit_log",
            "dns.token_file",
        ] {
            let text = format!("{}: ~other/a", key.replace('.', ":\n  "));
            let error = Origin::Text { name: "config", text }.load().unwrap_err().to_string();
            assert!(error.contains(key) && error.contains("`~user`"), "{error}");
        }
    }
}
