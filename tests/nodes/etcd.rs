//! Tests etcd's API as JSON.

use crate::support;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value as Json, json};
use support::cluster::{CALM, Cluster, Node};
use support::http::{Connection, Next, PATIENCE, Request, Tail, get, post, put};
use support::{SOON, eventually, secret};

fn b(text: &str) -> String {
    BASE64.encode(text)
}

fn call(name: &str, body: &Json) -> Request {
    post(format!("/v3/{name}"), body.to_string())
}

/// The response without its header, and the revision in the header.
fn told(node: &Node, name: &str, body: &Json) -> (Json, u64) {
    let mut answer = node.ask(&call(name, body)).expect(200).json();
    let header = answer.as_object_mut().unwrap().remove("header").unwrap();
    (answer, header["revision"].as_str().unwrap().parse().unwrap())
}

#[test]
fn an_answer_names_the_member_that_the_client_has_asked() {
    let cluster = Cluster::three();
    let (key, lease) = (json!({"key": b("a")}), json!({"ID": 1}));
    let election = json!({"name": b("jobs")});
    cluster.nodes[0].ask(&call("election/campaign", &election)).expect(200);
    for node in &cluster.nodes {
        let member = |name, body| {
            node.ask(&call(name, body)).expect(200).json()["header"]["member_id"].clone()
        };
        let own = member("maintenance/status", &key);
        assert!(own.is_string(), "{own}");
        for (name, body) in [("kv/put", &key), ("kv/range", &key), ("lease/timetolive", &lease)] {
            assert_eq!(member(name, body), own, "{name}");
        }
        assert_eq!(member("election/leader", &election), own);
    }
}

#[test]
fn one_number_is_revision_etag_and_place_in_the_log_at_both_doors() {
    let cluster = Cluster::three();
    let [leader, follower] =
        [cluster.leader(), cluster.followers()[0]].map(|at| &cluster.nodes[at]);
    let (answer, first) = told(follower, "kv/put", &json!({"key": b("a"), "value": b("1")}));
    assert_eq!(answer, json!({}));
    let read = leader.ask(&get("/v1/kv/a")).expect(200);
    assert_eq!((read.text().as_str(), read.header("etag")), ("1", Some(&*format!("\"{first}\""))));
    let second = leader.ask(&put("/v1/kv/a", "2")).expect(200).member("index").as_u64().unwrap();
    let key = json!({
        "key": b("a"), "value": b("2"), "version": "2",
        "create_revision": first.to_string(), "mod_revision": second.to_string(),
    });
    let range = json!({"key": b("a")});
    let found = json!({"kvs": [key], "count": "1"});
    assert_eq!(told(follower, "kv/range", &range), (found.clone(), second));
    // A write that changes nothing does not move the revision.
    let nothing = told(follower, "kv/deleterange", &json!({"key": b("b")}));
    assert_eq!(nothing, (json!({}), second));
    let if_new = json!({
        "compare": [{"key": b("a"), "target": "CREATE", "result": "EQUAL"}],
        "success": [{"request_put": {"key": b("a")}}], "failure": [{"request_range": range}],
    });
    let (answer, revision) = told(follower, "kv/txn", &if_new);
    assert_eq!(
        (&answer["responses"][0]["response_range"]["kvs"], revision),
        (&found["kvs"], second)
    );
    let at_old_path = follower.ask(&post("/v3beta/kv/range", range.to_string())).expect(200);
    assert_eq!(at_old_path.member("kvs"), found["kvs"]);
    let past = json!({"key": b("a"), "revision": first});
    assert_eq!(told(leader, "kv/range", &past).0["kvs"][0]["value"], b("1"));
}

#[test]
fn errors_have_the_texts_that_etcds_clients_compare() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for (name, body, status, code, text) in [
        ("kv/range", json!({}), 400, 3, "etcdserver: key is not provided"),
        (
            "kv/range",
            json!({"key": b("a"), "revision": 1_000_000}),
            400,
            11,
            "etcdserver: mvcc: required revision is a future revision",
        ),
        (
            "kv/put",
            json!({"key": b("a"), "lease": 7}),
            404,
            5,
            "etcdserver: requested lease not found",
        ),
        ("lease/revoke", json!({"ID": 7}), 404, 5, "etcdserver: requested lease not found"),
        ("lease/grant", json!({"TTL": "9000000001"}), 400, 11, "etcdserver: too large lease TTL"),
        (
            "auth/authenticate",
            json!({"name": "a", "password": "b"}),
            400,
            9,
            "etcdserver: authentication is not enabled",
        ),
    ] {
        let answer = node.ask(&call(name, &body)).expect(status).json();
        assert_eq!((&answer["code"], &answer["message"]), (&json!(code), &json!(text)), "{name}");
        assert!(answer["details"][0]["reason"].is_string(), "{answer}");
    }
}

#[test]
fn a_watch_begins_where_its_client_says_and_ends_if_that_is_forgotten() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let set =
        |key: &str, value: &str| told(node, "kv/put", &json!({"key": b(key), "value": b(value)})).1;
    let first = set("app/a", "1");
    set("other", "1");
    let watch = json!({"create_request": {
        "key": b("app/"), "range_end": b("app0"), "start_revision": first, "prev_kv": true,
    }});
    let mut tail = Tail::answering(node.port, call("watch", &watch), false).unwrap();
    let mut next = || match tail.next(PATIENCE).unwrap() {
        Next::Entry(mut line) => line["result"].take(),
        Next::End => panic!("the watch has ended"),
    };
    assert_eq!(next()["created"], true);
    assert_eq!(next()["events"][0]["kv"]["value"], b("1"));
    let deleted = told(node, "kv/deleterange", &json!({"key": b("app/a")})).1.to_string();
    let line = next();
    let event = json!({
        "type": "DELETE", "kv": {"key": b("app/a"), "mod_revision": deleted},
        "prev_kv": {
            "key": b("app/a"), "value": b("1"), "version": "1",
            "create_revision": first.to_string(), "mod_revision": first.to_string(),
        },
    });
    assert_eq!((&line["events"], &line["header"]["revision"]), (&json!([event]), &json!(deleted)));

    let forgetful = Cluster::start(1, &["--changes-max-bytes", "1000000"]);
    let node = &forgetful.nodes[0];
    for number in 0..5 {
        node.ask(&put(format!("/v1/kv/{number}"), "x".repeat(500_000))).expect(200);
        node.ask(&put(format!("/v1/kv/{number}"), "y")).expect(200);
    }
    let watch = json!({"create_request": {"key": b("0"), "start_revision": 1}});
    let answer = node.ask(&call("watch", &watch)).expect(200).text();
    let last: Json = serde_json::from_str(answer.lines().last().unwrap()).unwrap();
    let canceled = &last["result"];
    assert!(canceled["canceled"] == true && canceled["compact_revision"].is_string(), "{answer}");
}

#[test]
fn a_lease_of_etcd_is_one_of_ours() {
    let cluster = Cluster::three();
    let node = &cluster.nodes[cluster.followers()[0]];
    let lease = told(node, "lease/grant", &json!({"TTL": 1})).0;
    assert_eq!(lease["TTL"], "2");
    let id = lease["ID"].as_str().unwrap();
    told(node, "kv/put", &json!({"key": b("worker"), "lease": id}));
    let alive = node.ask(&call("lease/keepalive", &json!({"ID": id}))).expect(200).json();
    assert_eq!((&alive["result"]["ID"], &alive["result"]["TTL"]), (&json!(id), &json!("2")));
    let left = told(node, "lease/timetolive", &json!({"ID": id, "keys": true})).0;
    assert_eq!((&left["grantedTTL"], &left["keys"]), (&json!("2"), &json!([b("worker")])));
    eventually("the lease has expired", SOON, || {
        (node.ask(&get("/v1/kv/worker")).status == 404).then_some(())
    });
    let gone = node.ask(&call("lease/keepalive", &json!({"ID": id}))).expect(200).json();
    assert_eq!(gone["result"].get("TTL"), None, "0 tells the client to give the lease up");
}

#[test]
fn the_password_of_an_etcd_client_is_a_token() {
    let secret = secret::new();
    let cluster = Cluster::secured(1, &CALM, &secret);
    let node = &cluster.nodes[0];
    let rights = r#"{"name":"app","read":["app/"],"write":["app/"]}"#;
    let token = node.ask(&post("/v1/tokens", rights)).expect(200).member("token");
    let trust = secret::trust(&secret);
    let ask = |request: &Request| {
        let mut connection = Connection::encrypted(node.port, &trust).unwrap();
        connection.exchange(request).unwrap()
    };
    let login = |password: &Json| {
        ask(&call("auth/authenticate", &json!({"name": "app", "password": password})))
    };
    let refused = login(&json!("wrong")).expect(400).member("message");
    let expected = "etcdserver: authentication failed, invalid user ID or password";
    assert_eq!(refused, expected);
    let shown = login(&token).expect(200).member("token");
    assert_eq!(shown, token);
    // etcd clients send no authorization scheme.
    let with_token = |name: &str, key: &str| {
        let request = call(name, &json!({"key": b(key)}));
        ask(&request.header("Authorization", shown.as_str().unwrap()))
    };
    with_token("kv/put", "app/a").expect(200);
    with_token("kv/range", "app/a").expect(200);
    let denied = with_token("kv/range", "other").expect(403).member("message");
    assert_eq!(denied, "etcdserver: permission denied");
    let needed = ask(&call("kv/range", &json!({"key": b("app/a")}))).expect(401);
    assert_eq!(needed.member("message"), "etcdserver: invalid auth token");
}
