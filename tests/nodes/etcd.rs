//! Tests etcd's API as JSON.

use crate::support;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value as Json, json};
use support::cluster::{Cluster, Node, SLOW_ELECTIONS};
use support::http::{
    Connection, DEFAULT_TIMEOUT, JsonStream, Request, StreamItem, delete, get, post, put,
};
use support::{WAIT_TIMEOUT, eventually, secret};

fn b64(text: &str) -> String {
    BASE64.encode(text)
}

fn call(name: &str, body: &Json) -> Request {
    post(format!("/v3/{name}"), body.to_string())
}

/// The response without its header, and the revision in the header.
fn call_ok(node: &Node, name: &str, body: &Json) -> (Json, u64) {
    let mut response = node.send(&call(name, body)).expect_status(200).json();
    let header = response.as_object_mut().unwrap().remove("header").unwrap();
    (
        response,
        header["revision"].as_str().unwrap().parse().unwrap(),
    )
}

#[test]
fn the_response_header_names_the_member_that_received_the_request() {
    let cluster = Cluster::start_three();
    let key = json!({"key": b64("a")});
    let lease = json!({"ID": 1});
    let election = json!({"name": b64("jobs")});
    cluster.nodes[0]
        .send(&call("election/campaign", &election))
        .expect_status(200);
    for node in &cluster.nodes {
        let member = |name, body| {
            node.send(&call(name, body)).expect_status(200).json()["header"]["member_id"].clone()
        };
        let own = member("maintenance/status", &key);
        assert!(own.is_string(), "{own}");
        for (name, body) in [
            ("kv/put", &key),
            ("kv/range", &key),
            ("lease/timetolive", &lease),
        ] {
            assert_eq!(member(name, body), own, "{name}");
        }
        assert_eq!(member("election/leader", &election), own);
    }
}

#[test]
fn an_empty_cluster_has_a_size_by_which_etcdctl_can_divide() {
    let cluster = Cluster::start(1, &[]);
    let (status, _) = call_ok(&cluster.nodes[0], "maintenance/status", &json!({}));
    assert_eq!(status["dbSize"], "4096");
}

#[test]
fn revision_etag_and_log_index_are_the_same_number_in_both_apis() {
    let cluster = Cluster::start_three();
    let [leader, follower] =
        [cluster.leader(), cluster.followers()[0]].map(|at| &cluster.nodes[at]);
    let (response, first) = call_ok(
        follower,
        "kv/put",
        &json!({"key": b64("a"), "value": b64("1")}),
    );
    assert_eq!(response, json!({}));
    let read = leader.send(&get("/v1/kv/a")).expect_status(200);
    assert_eq!(
        (read.text().as_str(), read.header("etag")),
        ("1", Some(&*format!("\"{first}\"")))
    );
    let second = leader
        .send(&put("/v1/kv/a", "2"))
        .expect_status(200)
        .field("index")
        .as_u64()
        .unwrap();
    let key = json!({
        "key": b64("a"), "value": b64("2"), "version": "2",
        "create_revision": first.to_string(), "mod_revision": second.to_string(),
    });
    let range = json!({"key": b64("a")});
    let found = json!({"kvs": [key], "count": "1"});
    assert_eq!(
        call_ok(follower, "kv/range", &range),
        (found.clone(), second)
    );
    // A write that changes nothing does not move the revision.
    let nothing = call_ok(follower, "kv/deleterange", &json!({"key": b64("b")}));
    assert_eq!(nothing, (json!({}), second));
    let if_new = json!({
        "compare": [{"key": b64("a"), "target": "CREATE", "result": "EQUAL"}],
        "success": [{"request_put": {"key": b64("a")}}], "failure": [{"request_range": range}],
    });
    let (response, revision) = call_ok(follower, "kv/txn", &if_new);
    assert_eq!(
        (&response["responses"][0]["response_range"]["kvs"], revision),
        (&found["kvs"], second)
    );
    let at_old_path = follower
        .send(&post("/v3beta/kv/range", range.to_string()))
        .expect_status(200);
    assert_eq!(at_old_path.field("kvs"), found["kvs"]);
    let past = json!({"key": b64("a"), "revision": first});
    assert_eq!(
        call_ok(leader, "kv/range", &past).0["kvs"][0]["value"],
        b64("1")
    );
}

#[test]
fn error_messages_match_what_etcd_clients_expect() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for (name, body, status, code, text) in [
        (
            "kv/range",
            json!({}),
            400,
            3,
            "etcdserver: key is not provided",
        ),
        (
            "kv/range",
            json!({"key": b64("a"), "revision": 1_000_000}),
            400,
            11,
            "etcdserver: mvcc: required revision is a future revision",
        ),
        (
            "kv/put",
            json!({"key": b64("a"), "lease": 7}),
            404,
            5,
            "etcdserver: requested lease not found",
        ),
        (
            "lease/revoke",
            json!({"ID": 7}),
            404,
            5,
            "etcdserver: requested lease not found",
        ),
        (
            "lease/grant",
            json!({"TTL": "9000000001"}),
            400,
            11,
            "etcdserver: too large lease TTL",
        ),
        (
            "auth/authenticate",
            json!({"name": "a", "password": "b"}),
            400,
            9,
            "etcdserver: authentication is not enabled",
        ),
    ] {
        let response = node.send(&call(name, &body)).expect_status(status).json();
        assert_eq!(
            (&response["code"], &response["message"]),
            (&json!(code), &json!(text)),
            "{name}"
        );
        assert!(response["details"][0]["reason"].is_string(), "{response}");
    }
}

#[test]
fn a_watch_starts_at_the_requested_revision_or_is_canceled_if_it_is_compacted() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let set = |key: &str, value: &str| {
        call_ok(
            node,
            "kv/put",
            &json!({"key": b64(key), "value": b64(value)}),
        )
        .1
    };
    let first = set("app/a", "1");
    set("other", "1");
    let watch = json!({"create_request": {
        "key": b64("app/"), "range_end": b64("app0"), "start_revision": first, "prev_kv": true,
    }});
    let mut tail = JsonStream::from_request(node.port, call("watch", &watch), false).unwrap();
    let mut next = || match tail.next(DEFAULT_TIMEOUT).unwrap() {
        StreamItem::Entry(mut line) => line["result"].take(),
        StreamItem::End => panic!("the watch has ended"),
    };
    assert_eq!(next()["created"], true);
    assert_eq!(next()["events"][0]["kv"]["value"], b64("1"));
    let deleted = call_ok(node, "kv/deleterange", &json!({"key": b64("app/a")}))
        .1
        .to_string();
    let line = next();
    let event = json!({
        "type": "DELETE", "kv": {"key": b64("app/a"), "mod_revision": deleted},
        "prev_kv": {
            "key": b64("app/a"), "value": b64("1"), "version": "1",
            "create_revision": first.to_string(), "mod_revision": first.to_string(),
        },
    });
    assert_eq!(
        (&line["events"], &line["header"]["revision"]),
        (&json!([event]), &json!(deleted))
    );

    let short_history = Cluster::start(1, &support::cluster::SHORT_HISTORY);
    let node = &short_history.nodes[0];
    node.prune_history(1);
    let watch = json!({"create_request": {"key": b64("0"), "start_revision": 1}});
    let response = node.send(&call("watch", &watch)).expect_status(200).text();
    let last: Json = serde_json::from_str(response.lines().last().unwrap()).unwrap();
    let canceled = &last["result"];
    assert!(
        canceled["canceled"] == true && canceled["compact_revision"].is_string(),
        "{response}"
    );
}

#[test]
fn an_etcd_lease_is_a_native_lease() {
    let cluster = Cluster::start_three();
    let node = &cluster.nodes[cluster.followers()[0]];
    let lease = call_ok(node, "lease/grant", &json!({"TTL": 600})).0;
    let id = lease["ID"].as_str().unwrap();
    call_ok(node, "kv/put", &json!({"key": b64("worker"), "lease": id}));
    let alive = node
        .send(&call("lease/keepalive", &json!({"ID": id})))
        .expect_status(200)
        .json();
    assert_eq!(
        (&alive["result"]["ID"], &alive["result"]["TTL"]),
        (&json!(id), &json!("600"))
    );
    let left = call_ok(node, "lease/timetolive", &json!({"ID": id, "keys": true})).0;
    assert_eq!(
        (&left["grantedTTL"], &left["keys"]),
        (&json!("600"), &json!([b64("worker")]))
    );
    let native = format!("/v1/leases/{:016x}", id.parse::<u64>().unwrap());
    node.send(&delete(native)).expect_status(200);
    node.send(&get("/v1/kv/worker")).expect_status(404);

    let short = call_ok(node, "lease/grant", &json!({"TTL": 1})).0;
    assert_eq!(short["TTL"], "2");
    let id = short["ID"].as_str().unwrap();
    eventually("the lease has expired", WAIT_TIMEOUT, || {
        (node.send(&get("/v1/leases")).field("leases") == json!([])).then_some(())
    });
    let gone = node
        .send(&call("lease/keepalive", &json!({"ID": id})))
        .expect_status(200)
        .json();
    assert_eq!(
        gone["result"].get("TTL"),
        None,
        "0 tells the client to give the lease up"
    );
}

#[test]
fn the_password_of_an_etcd_client_is_a_token() {
    let secret = secret::new();
    let cluster = Cluster::start_secured(1, &SLOW_ELECTIONS, &secret);
    let node = &cluster.nodes[0];
    let rights = r#"{"name":"app","read":["app/"],"write":["app/"]}"#;
    let token = node
        .send(&post("/v1/tokens", rights))
        .expect_status(200)
        .field("token");
    let trust = secret::tls_client_config(&secret);
    let send = |request: &Request| {
        let mut connection = Connection::open_tls(node.port, &trust).unwrap();
        connection.exchange(request).unwrap()
    };
    let login = |password: &Json| {
        send(&call(
            "auth/authenticate",
            &json!({"name": "app", "password": password}),
        ))
    };
    let refused = login(&json!("wrong")).expect_status(400).field("message");
    let expected = "etcdserver: authentication failed, invalid user ID or password";
    assert_eq!(refused, expected);
    let issued = login(&token).expect_status(200).field("token");
    assert_eq!(issued, token);
    // etcd clients send no authorization scheme.
    let with_token = |name: &str, key: &str| {
        let request = call(name, &json!({"key": b64(key)}));
        send(&request.header("Authorization", issued.as_str().unwrap()))
    };
    with_token("kv/put", "app/a").expect_status(200);
    with_token("kv/range", "app/a").expect_status(200);
    let denied = with_token("kv/range", "other")
        .expect_status(403)
        .field("message");
    assert_eq!(denied, "etcdserver: permission denied");
    let needed = send(&call("kv/range", &json!({"key": b64("app/a")}))).expect_status(401);
    assert_eq!(needed.field("message"), "etcdserver: invalid auth token");
}
