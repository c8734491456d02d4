//! Tests of registrations: against a cluster of one in paused time, and unit tests of pure code.

mod configuring;
mod harness;
mod keeping;
mod many;
mod pure;
mod registering;
mod remembering;
mod repeating;
mod setting_right;
mod under_way;
