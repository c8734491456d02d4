//! Translates etcd's quotas and compaction, and checks the lifetime of its login tokens.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde_json::{Map, Value, json};

use remora_go::duration;
use remora_model::limits;

use super::settings::Settings;

/// How long Remora's login tokens are valid, which is etcd's default too.
const TOKEN_TTL: Duration = Duration::from_secs(300);

/// Returns the section `limits`. A value outside of Remora's range becomes the nearest one in it.
pub(super) fn section(settings: &Settings, warnings: &mut Vec<String>) -> Result<Value> {
    let mut section = Map::new();
    let mut clamp = |flag: &str, value: u64, (min, max): (u64, u64), unit: &str| {
        let allowed = value.clamp(min, max);
        if allowed != value {
            warnings.push(format!("--{flag} is out of range: using {allowed} {unit}"));
        }
        allowed
    };
    for (flag, key, range) in [
        ("quota-backend-bytes", "quota", limits::QUOTA_RANGE),
        ("max-request-bytes", "request", (1, limits::CONFIGURABLE_MAX as u64)),
    ] {
        if let Some(bytes) = settings.number(flag)? {
            section.insert(key.into(), json!(clamp(flag, bytes, range, "bytes").to_string()));
        }
    }
    if let Some(count) = settings.number("max-txn-ops")? {
        let count = clamp("max-txn-ops", count, (1, limits::TXN_OPS_MAX as u64), "operations");
        section.insert("txn_ops".into(), json!(count));
    }
    if let Some(age) = retention(settings)? {
        let (min, max) = limits::HISTORY_AGE_RANGE;
        let range = (min.as_secs(), max.as_secs());
        let seconds = clamp("auto-compaction-retention", age.as_secs(), range, "seconds");
        section.insert("history".into(), json!(format!("{seconds}s")));
    } else if settings.text("auto-compaction-retention").is_some() {
        let age = humantime::format_duration(limits::HISTORY_AGE);
        warnings.push(format!(
            "--auto-compaction-retention has no effect: history is compacted by age, after {age}; \
             to keep it longer, specify a duration in the periodic mode"
        ));
    }
    Ok(section.into())
}

/// Returns the retention of periodic compaction, if that is enabled.
fn retention(settings: &Settings) -> Result<Option<Duration>> {
    match settings.text("auto-compaction-mode").unwrap_or("periodic") {
        "periodic" => {}
        "revision" => return Ok(None),
        other => bail!("--auto-compaction-mode: {other:?} is neither periodic nor revision"),
    }
    let Some(text) = settings.text("auto-compaction-retention") else { return Ok(None) };
    let age = match text.parse::<u64>() {
        Ok(hours) => Duration::from_secs(hours.saturating_mul(3600)),
        Err(_) => parse_duration(text).context("--auto-compaction-retention")?,
    };
    Ok(Some(age).filter(|age| !age.is_zero()))
}

fn parse_duration(text: &str) -> Result<Duration> {
    duration::parse_unsigned(text).with_context(|| format!("{text:?} is not a duration"))
}

/// Refuses settings under which etcd's login tokens expire earlier than Remora's.
pub(super) fn check_tokens(settings: &Settings, warnings: &mut Vec<String>) -> Result<()> {
    let options = settings.list("auth-token");
    let jwt_ttl = options.iter().find_map(|option| option.strip_prefix("ttl="));
    let jwt_ttl = jwt_ttl.map(parse_duration).transpose().context("--auth-token")?;
    let simple_ttl = settings.number("auth-token-ttl")?.map(Duration::from_secs);
    let behavior = "login tokens are Remora's own, and expire 5 minutes after their last use";
    for (flag, ttl, differs) in [
        ("auth-token", jwt_ttl, options.first().is_some_and(|kind| *kind != "simple")),
        ("auth-token-ttl", simple_ttl, simple_ttl.is_some_and(|ttl| ttl != TOKEN_TTL)),
    ] {
        if ttl.is_some_and(|ttl| ttl < TOKEN_TTL) {
            bail!("--{flag} is not supported with a shorter lifetime: {behavior}");
        }
        if differs {
            warnings.push(format!("--{flag} has no effect: {behavior}"));
        }
    }
    Ok(())
}
