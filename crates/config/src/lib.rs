//! Reads `remora.yaml`, checks it whole, and turns it into each crate's own `Config`.
//!
//! Loading binds no socket and starts no task. It returns a valid config, or an error that names
//! the file, the line and the key. Only with `Flags::is_start` may it run a command.

mod acl;
mod app;
mod backup_key;
mod check;
mod check_tls;
mod client_urls;
mod datacenters;
mod default_address;
mod definitions;
mod dns;
mod env_names;
mod erased;
mod error;
mod file_output;
mod host;
mod join_route;
mod kubernetes;
mod listeners;
mod load;
mod name;
mod pod;
mod ports;
mod previous_run;
mod resolve;
mod resolved;
mod run;
mod schema;
mod service;
mod template_syntax;
mod token;
mod traces;
mod upstream;
mod value_types;
mod whole_file;
mod yaml;
mod yaml_error;

pub use acl::own_tokens;
pub use app::{AppSpec, Dependency, OnChange, ServiceWatch, Step};
pub use backup_key::read_backup_key;
pub use definitions::consul_file::{Definition, DefinitionFile, definitions, definitions_of_items};
pub use definitions::parse_definitions;
pub use env_names::EnvNames;
pub use error::ConfigError;
pub use host::check_host;
pub use kubernetes::LoginSection;
pub use listeners::is_host;
pub use load::{Origin, load, parse};
pub use pod::Pod;
pub use ports::check_app_ports;
pub use resolve::{Flags, resolve};
pub use resolved::{HttpConfig, Resolved};
pub use run::RunSection;
pub use schema::{File, FilesSection, TemplateSection};
pub use service::Service;
pub use traces::{TRACES_PATH, TracesConfig, parse_collector_url};
pub use upstream::UpstreamSection;
pub use value_types::{Advertise, Argv, HttpListen, Listen, Span};
pub use yaml::{decode, parse_as};
