//! `remora acl policy`: the rules that say what a token may do.

use anyhow::anyhow;

use remora_client::{Client, Object, ObjectKind};
use remora_model::{decode_text, limits};

use super::entries::Kind;
use super::links::add_text;
use super::named::Fields;
use crate::cli::connection::ApiArgs;
use crate::cli::console::input::read_value;
use crate::cli::{CliError, Result};

#[derive(clap::Args)]
pub(super) struct PolicyArgs {
    /// Description of the policy
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Rules in HCL or JSON; `-` reads them from standard input, `@FILE` from a file
    #[arg(long)]
    rules: Option<String>,
}

impl Fields for PolicyArgs {
    const KIND: Kind = Kind { object: ObjectKind::Policy, columns: &["Name", "ID", "Description"] };
    const READ_HELP: &'static str = "Show a policy with its rules";
    const UPDATE_HELP: &'static str = "Change a policy";

    async fn prepare(&self, api: &ApiArgs) -> Result<(Client, Object)> {
        let mut entry = Object::new();
        add_text(&mut entry, "Description", self.description.as_ref());
        let rules = self.rules.as_deref().map(rules).transpose()?;
        add_text(&mut entry, "Rules", rules.as_ref());
        Ok((api.open()?, entry))
    }
}

fn rules(given: &str) -> Result<String> {
    let usage = |error: anyhow::Error| CliError::usage(error.context("--rules"));
    let is_file_name = given.ends_with(".hcl") || given.ends_with(".json");
    if is_file_name && !given.starts_with('@') && !given.contains(['=', '{', '#']) {
        let flag = remora_text::shell::quote(&format!("@{given}")).into_owned();
        return Err(usage(anyhow!("to read the rules from a file, write --rules {flag}")));
    }
    let bytes = read_value(given, limits::HTTP_BODY).map_err(|failure| usage(failure.error))?;
    let text = decode_text(&bytes).ok_or_else(|| usage(anyhow!("the rules are not text")))?;
    if text.trim().is_empty() {
        note!("remora: warning: the rules are empty, so the policy allows and denies nothing");
    }
    Ok(text.into_owned())
}
