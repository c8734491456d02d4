//! Parsers of single sections, for other crates.

use std::path::Path;

use super::error::Result;
use super::schema::TemplateSection;
use super::service::Service;
use super::upstream::UpstreamSection;
use super::yaml::parse_as;

/// A type whose parser is compiled in this crate. A caller of the generic [`parse_as`], or of a
/// default method, would compile its own copy of the YAML deserializer for every nested type.
pub trait FromYaml: Sized {
    /// Parses `text`. Errors name `file`.
    fn from_yaml(file: &Path, text: &str) -> Result<Self>;
}

impl FromYaml for Service {
    fn from_yaml(file: &Path, text: &str) -> Result<Self> {
        parse_as(file, text)
    }
}

impl FromYaml for TemplateSection {
    fn from_yaml(file: &Path, text: &str) -> Result<Self> {
        parse_as(file, text)
    }
}

impl FromYaml for UpstreamSection {
    fn from_yaml(file: &Path, text: &str) -> Result<Self> {
        parse_as(file, text)
    }
}

impl FromYaml for serde_json::Value {
    fn from_yaml(file: &Path, text: &str) -> Result<Self> {
        parse_as(file, text)
    }
}
