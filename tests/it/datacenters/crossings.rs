//! Links together with the features that once assumed a single datacenter.

use super::*;

#[test]
#[ignore = "needs dig"]
fn an_edge_inherits_its_datacenter_wherever_a_service_is_named() {
    let dc1 = Agent::start(AgentSpec::server("other"));
    let link = link_to(dc1.spec.loopback, "").replace("dc2", "dc1");
    let dc2 = Agent::start(AgentSpec::server("server").with("datacenter: dc2").with(&link));
    for (name, site) in [("dc1", &dc1), ("dc2", &dc2)] {
        let address = site.spec.loopback.0.to_string();
        let _app = App::start(name, site.spec.loopback.0, 8080);
        register(&site.client(), "vm", &address, "web", "passing");
        let spec = AgentSpec::edge(&format!("to-{name}"), vec![dc2.spec.loopback.peer()]);
        let ip = spec.loopback.0;
        let upstreams = json!([
            { "service": "web", "datacenter": name, "listen": format!("{ip}:9001") },
            { "service": "web", "datacenter": name, "listen": format!("{ip}:9002"), "protocol": "http" },
            { "service": "none", "fallback": [{ "service": "web", "datacenter": name }], "listen": format!("{ip}:9003") },
        ]);
        let jinja = format!("{{{{ service('web', datacenter='{name}')[0].host }}}}");
        let go = format!(r#"{{{{ range service "web@{name}" }}}}{{{{ .Address }}}}{{{{ end }}}}"#);
        let templates = json!([
            { "contents": jinja, "destination": "jinja" },
            { "contents": go, "destination": "go", "engine": "consul-template" },
            { "contents": "{{ env('REMORA_DATACENTER') }} {{ datacenters(true) | join }}", "destination": "names" },
        ]);
        let spec = spec.with(&format!("upstreams: {upstreams}\ntemplates: {templates}"));
        let edge = Agent::start(AgentSpec { before: r#"cd "$(dirname "$4")""#.to_owned(), ..spec });
        for (file, expected) in [("jinja", &*address), ("go", &address), ("names", "dc2 dc1dc2")] {
            await_file(&edge, file, expected);
        }
        for port in 9001..=9003 {
            let caller = Client::new(&format!("{ip}:{port}"));
            wait_until("the upstream", || caller.get("/who").is_ok_and(|it| it.text() == name));
        }
        assert_eq!(dig(ip, &format!("web.service.{name}.consul"), "A"), [&*address]);
        assert!(
            run_ok(&edge, &format!("remora lookup web --datacenter {name}")).contains(&address)
        );
        put(&edge.client(), &format!("/v1/kv/site?dc={name}"), name);
        assert_eq!(value(&site.client(), "site").unwrap(), name);
    }
    let wrong = AgentSpec::edge("wrong", vec![dc2.spec.loopback.peer()]).with("datacenter: dc9");
    let wrong = Agent::start(wrong);
    wait_until("the warning", || {
        run_ok(&wrong, "remora status").contains("but dc2 in the cluster")
    });
}

#[test]
fn a_stale_datacenter_ranks_last_but_is_better_than_none() {
    let mut remote = remote_server();
    let spec = AgentSpec::server("server");
    let (near, far) = (spec.loopback.0, remote.spec.loopback.0);
    let _apps = [App::start("near", near, 8080), App::start("far", far, 8080)];
    let targets = "service: web, datacenter: dc2, fallback: [{ datacenter: dc1 }]";
    let spec = spec.with(&format!("upstreams: [{{ {targets}, listen: '{near}:9001' }}]"));
    let server = Agent::start(spec.with(&link_to(remote.spec.loopback, "")));
    register(&remote.client(), "vm", &far.to_string(), "web", "passing");
    register(&server.client(), "vm", &near.to_string(), "web", "passing");
    let caller = Client::new(&format!("{near}:9001"));
    let is_served_by = |name: &str| caller.get("/who").is_ok_and(|it| it.text() == name);
    wait_until("the first target", || is_served_by("far"));
    remote.kill();
    wait_until("the current target", || is_served_by("near"));
    register(&server.client(), "vm", &near.to_string(), "web", "critical");
    wait_until("the stale target", || is_served_by("far"));
}

#[test]
fn a_forwarded_request_gets_neither_the_token_nor_the_node_of_the_other_server() {
    let (remote, manager) = secured_remote();
    put(&manager, "/v1/agent/token/default", json!({ "Token": TOKEN }));
    let local = Agent::start(AgentSpec::server("local").with(&link_to(remote.spec.loopback, "")));
    await_addresses(&local.client(), "web", &[]);
    for (token, route, body, status) in [
        ("", "kv/a", "", 403),
        (TOKEN, "kv/a", "", 200),
        (TOKEN, "session/create", "", 500),
        (TOKEN, "session/create", r#"{"TTL":"10s"}"#, 500),
        (TOKEN, "session/create", r#"{"Node":"remote"}"#, 200),
    ] {
        let response = local.client().put(&format!("/v1/{route}?dc=dc2&token={token}"), body);
        assert_eq!(response.unwrap().status, status, "{route} {body}");
    }
}

#[test]
#[ignore = "needs dig"]
fn wan_addresses_of_both_families_replace_those_of_the_lan() {
    let spec = AgentSpec::server("remote").with_cluster("advertise_wan: 198.51.100.1");
    let remote = Agent::start(spec.with("datacenter: dc2"));
    let tagged =
        json!({ "wan_ipv4": "198.51.100.2", "wan_ipv6": "2001:db8::2", "lan_ipv6": "fd00::2" });
    let node = json!({ "Node": "vm", "Address": "10.0.0.2", "TaggedAddresses": tagged });
    put(&remote.client(), "/v1/catalog/register", node);
    let link = link_to(remote.spec.loopback, "translate_wan_addrs: true");
    let local = Agent::start(AgentSpec::server("local").with(&link));
    await_addresses(&local.client(), "consul", &["198.51.100.1"]);
    for (kind, expected) in [("A", "198.51.100.2"), ("AAAA", "2001:db8::2")] {
        assert_eq!(dig(local.spec.loopback.0, "vm.node.dc2.consul", kind), [expected]);
    }
    assert!(dig(local.spec.loopback.0, "vm.node.dc2.consul", "TXT").is_empty());
}

#[test]
#[ignore = "needs dig"]
fn the_status_shows_a_followers_broken_link_and_its_dead_resolver() {
    let (remote, nobody) = (remote_server(), Loopback::new());
    let leader = Agent::start(AgentSpec::server("s1").with(&link_to(remote.spec.loopback, "")));
    let spec = AgentSpec::server("s2").joining(vec![leader.spec.loopback.peer()]);
    let spec = spec.with_dns(&format!("forward: ['{}:5353']", nobody.0));
    let follower = Agent::start(spec.with(&link_to(nobody, "")));
    dig_in_full(&follower, "host.example");
    for problem in ["other names do not resolve", "could not take over the link to dc2"] {
        wait_until(problem, || run_ok(&follower, "remora status").contains(problem));
    }
}

#[test]
fn a_follower_warns_if_it_would_replicate_less() {
    let (remote, manager) = secured_remote();
    fs::write(remote.path("link-token"), TOKEN).unwrap();
    let rules = r#"node_prefix "" { policy = "read" }"#;
    let policy = put(&manager, "/v1/acl/policy", json!({ "Name": "nodes", "Rules": rules }));
    let anonymous = "/v1/acl/token/00000000-0000-0000-0000-000000000002";
    put(&manager, anonymous, json!({ "Policies": [{ "Name": "nodes" }] }));
    let token = format!("token_file: {}", remote.path("link-token").display());
    let leader = Agent::start(AgentSpec::server("s1").with(&link_to(remote.spec.loopback, &token)));
    let spec = AgentSpec::server("s2").joining(vec![leader.spec.loopback.peer()]);
    let follower = Agent::start(spec.with(&link_to(remote.spec.loopback, "services: [web]")));
    for problem in ["has other `services`", "may not read all services"] {
        wait_until(problem, || run_ok(&follower, "remora status").contains(problem));
    }
    put(&manager, "/v1/catalog/register", json!({ "Node": "vm", "Address": "10.0.0.2" }));
    let rules = r#"node "remote" { policy = "read" } service_prefix "" { policy = "read" }"#;
    let path = format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap());
    put(&manager, &path, json!({ "Name": "nodes", "Rules": rules }));
    wait_until("the node", || run_ok(&follower, "remora status").contains("read all nodes"));
}

#[test]
fn the_status_explains_a_datacenter_in_the_name_of_a_service() {
    let spec = AgentSpec::server("server");
    let upstream = json!({ "service": "web@dc2", "listen": format!("{}:9001", spec.loopback.0) });
    let server = Agent::start(spec.with(&format!("upstreams: [{upstream}]")));
    wait_until("the hint", || run_ok(&server, "remora status").contains("not `@`"));
}

#[test]
fn a_request_that_a_current_datacenter_has_received_is_not_retried_in_a_stale_one() {
    let mut remote = remote_server();
    let spec = AgentSpec::server("server");
    let (near, far) = (spec.loopback.0, remote.spec.loopback.0);
    let _far = App::start("far", far, 8080);
    let near_app = App::start("near", near, 8080);
    let targets = "service: web, datacenter: dc2, fallback: [{ datacenter: dc1 }]";
    let upstream = format!("{targets}, protocol: http, try_timeout: 1s, timeout: 3s");
    let spec = spec.with(&format!("upstreams: [{{ {upstream}, listen: '{near}:9001' }}]"));
    let server = Agent::start(spec.with(&link_to(remote.spec.loopback, "")));
    register(&remote.client(), "vm", &far.to_string(), "web", "passing");
    register(&server.client(), "vm", &near.to_string(), "web", "passing");
    let caller = Client::new(&format!("{near}:9001"));
    let is_served_by = |name: &str| caller.get("/who").is_ok_and(|it| it.text() == name);
    wait_until("the first target", || is_served_by("far"));
    remote.kill();
    // An answer does not show this, because a retry reaches the fallback in any case.
    wait_until("the stale datacenter ranks last", || {
        server.client().get("/status").unwrap().text().contains("traffic goes to")
    });
    wait_until("the current target", || is_served_by("near"));
    near_app.pause();
    assert_eq!(caller.get("/who").unwrap().status, 504);
}

#[test]
fn a_follower_warns_of_a_link_that_trickles() {
    use std::io::Write as _;
    let (remote, slow) = (remote_server(), Loopback::new());
    let listener = std::net::TcpListener::bind(slow.http()).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            _ = std::io::Read::read(&mut stream, &mut [0; 4096]);
            _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9999\r\n\r\n");
            while stream.write_all(b" ").is_ok() {
                std::thread::sleep(Duration::from_secs(1));
            }
        }
    });
    let leader = Agent::start(AgentSpec::server("s1").with(&link_to(remote.spec.loopback, "")));
    let spec = AgentSpec::server("s2").joining(vec![leader.spec.loopback.peer()]);
    let follower = Agent::start(spec.with(&link_to(slow, "")));
    eventually("the warning", TIMEOUT * 2, || {
        let status = follower.client().get("/status")?.text();
        if status.contains("link to dc2: timed out") { Ok(()) } else { Err(status) }
    });
}
