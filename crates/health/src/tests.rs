//! Tests of health checks: decisions as pure values, probes against real local sockets.

mod app;
mod pure;
mod running;
