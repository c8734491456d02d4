//! The commands, each in a module of its own.

mod acl;
mod agent;
mod agent_ca;
mod ca;
mod check_config;
mod checks;
mod completion;
mod deregister;
mod dev;
mod drain;
pub(super) mod etcd;
mod files;
mod force_leave;
mod import;
mod join_token;
mod kubernetes;
mod kv;
mod leave;
mod lock;
mod lookup;
mod maint;
mod members;
mod migrate;
mod monitor;
mod ready;
mod recover;
mod register;
mod reload;
mod render;
mod revoke;
mod run;
mod servers;
mod services;
mod setup;
mod snapshot;
mod status;
mod top;
mod upstreams;
mod version;
mod watch;

use clap::Subcommand;

use super::connection::ApiArgs;
use super::console::output;
use super::{Exit, Result, block_on};

#[derive(Subcommand)]
pub(super) enum Command {
    /// Start a temporary server on loopback and print commands to try
    Dev(dev::Args),
    /// Write the files of a secured cluster, offline
    Init(setup::init::Args),
    /// Create or change an app's policy, join token and config
    App(setup::app::Args),
    /// Install a directory of `init`, `servers add` or `app` on this host, as its `install` does
    Install(setup::install::Args),
    /// Start an agent
    Agent(agent::Args),
    /// Run an app with an agent: start it once its files are rendered
    Run(run::Args),
    /// Exit with 0 if the agent is ready, for probes and scripts
    Ready(ready::Args),
    /// Take the agent's instances out of service, until it stops or `remora maint --disable`
    Drain(output::CommonArgs),
    /// Make the agent leave the cluster and shut down
    Leave(ApiArgs),
    /// List the agents of the cluster
    Members(output::CommonArgs),
    /// Show the health of the cluster and this agent, with problems
    Status(status::Args),
    /// Watch the services, upstreams and servers live, worst first
    Top(top::Args),
    /// List, configure and remove servers; transfer leadership
    Servers(servers::Args),
    /// Create, list and retire join tokens
    JoinToken(join_token::Args),
    /// Enable and disable ACLs, and manage tokens, policies and roles
    Acl(acl::Args),
    /// Print the CA certificate of the servers' API, for clients
    Ca(ApiArgs),
    /// Rotate the CA with which agents authenticate each other
    AgentCa(agent_ca::Args),
    /// Remove an agent from the cluster and revoke its certificate
    Revoke(revoke::Args),
    /// Remove a failed agent
    ForceLeave(force_leave::Args),
    /// List the services with their health, or the instances of one
    Services(services::Args),
    /// List failing health checks with their output
    Checks(checks::Args),
    /// Show the addresses of a service, as DNS would answer
    Lookup(lookup::Args),
    /// Show load, latency, errors and ejections of the upstreams
    Upstreams(upstreams::Args),
    /// Show which agents have the current version of each rendered file
    Files(files::Args),
    /// Print the changes of a service, or run a command for each
    #[command(subcommand)]
    Watch(watch::Subject),
    /// Register a service with the agent
    Register(register::Args),
    /// Deregister a service of the agent
    Deregister(deregister::Args),
    /// Enable or disable maintenance mode for a node or an instance
    Maint(maint::Args),
    /// Make the agent reload its config file
    Reload(reload::Args),
    /// Stream the agent's log
    Monitor(monitor::Args),
    /// Read, write and watch keys
    #[command(subcommand)]
    Kv(kv::Command),
    /// Run a command while holding a lock
    Lock(lock::Args),
    /// Run a command as the leader of an election
    Elect(lock::elect::Args),
    /// Save, restore and inspect a backup of the whole cluster
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    /// Recover from a lost quorum with one surviving server
    Recover(recover::Args),
    /// Render a template with the keys of the cluster or of a file
    Render(render::Args),
    /// Copy the data of a running etcd or Consul into the cluster
    #[command(subcommand)]
    Import(import::Source),
    /// Start a server from etcd's flags and variables
    Etcd(etcd::Args),
    /// Convert a config of Consul, consul-template, confd or envconsul
    Migrate(migrate::Args),
    /// Prepare a cluster on Kubernetes, from inside a pod
    #[command(subcommand)]
    Kubernetes(kubernetes::Command),
    /// Validate a config file
    CheckConfig(check_config::Args),
    /// Print completions for a shell
    Completion(completion::Args),
    /// Print the version
    Version(output::OutputArgs),
    /// Write the man pages into a directory
    #[command(hide = true)]
    Man(completion::ManArgs),
    #[command(hide = true)]
    Tied(lock::watchdog::Args),
}

pub(super) fn run(command: Command) -> Result<Exit> {
    let done = match command {
        Command::Dev(args) => dev::run(args),
        Command::Init(args) => setup::init::run(&args),
        Command::App(args) => block_on(setup::app::run(&args)),
        Command::Install(args) => block_on(setup::install::run(&args)),
        Command::Agent(args) => return agent::run(args),
        Command::Etcd(args) => return etcd::run(&args),
        Command::Run(args) => return run::run(args),
        Command::Ready(args) => block_on(ready::run(&args)),
        Command::Drain(args) => block_on(drain::run(&args)),
        Command::Leave(args) => block_on(leave::run(&args)),
        Command::Members(args) => block_on(members::run(&args)),
        Command::Status(args) => block_on(status::run(&args)),
        Command::Top(args) => block_on(top::run(&args)),
        Command::Servers(args) => block_on(servers::run(&args)),
        Command::JoinToken(args) => block_on(join_token::run(&args)),
        Command::Acl(args) => block_on(acl::run(&args)),
        Command::AgentCa(args) => block_on(agent_ca::run(&args)),
        Command::Ca(args) => block_on(ca::run(&args)),
        Command::Revoke(args) => block_on(revoke::run(&args)),
        Command::Services(args) => block_on(services::run(&args)),
        Command::Checks(args) => block_on(checks::run(&args)),
        Command::Lookup(args) => block_on(lookup::run(&args)),
        Command::Upstreams(args) => block_on(upstreams::run(&args)),
        Command::Files(args) => block_on(files::run(&args)),
        Command::Watch(args) => block_on(watch::run(&args)),
        Command::Register(args) => block_on(register::run(&args)),
        Command::Deregister(args) => block_on(deregister::run(&args)),
        Command::Maint(args) => block_on(maint::run(&args)),
        Command::Reload(args) => block_on(reload::run(&args)),
        Command::Monitor(args) => block_on(monitor::run(&args)),
        Command::Kv(args) => block_on(kv::run(&args)),
        Command::Lock(args) => block_on(lock::run(&args)),
        Command::Elect(args) => block_on(lock::elect::run(&args)),
        Command::Snapshot(args) => block_on(snapshot::run(args)),
        Command::Recover(args) => block_on(recover::run(&args)),
        Command::Render(args) => render::run(&args),
        Command::Import(args) => block_on(import::run(&args)),
        Command::Migrate(args) => migrate::run(&args),
        Command::Kubernetes(args) => block_on(kubernetes::run(&args)),
        Command::CheckConfig(args) => check_config::run(&args),
        Command::Completion(args) => completion::run(&args),
        Command::ForceLeave(args) => block_on(force_leave::run(&args)),
        Command::Version(args) => version::run(args),
        Command::Man(args) => completion::write_man_pages(&args),
        Command::Tied(job) => block_on(lock::watchdog::run(&job)),
    };
    done.map(|()| Exit::Done)
}
