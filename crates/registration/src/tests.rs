//! Tests of registrations: against a cluster of one in paused time, and unit tests of pure code.

mod alias_and_script_checks;
mod anti_entropy;
mod app_start;
mod config_reload;
mod full_catalog;
mod harness;
mod in_flight;
mod outages;
mod persistence;
mod registering;
mod revocations;
pub mod scale;
mod sync_properties;
mod unit;
