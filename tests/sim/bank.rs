//! The bank workload: a client makes sequential transfers in transactions, so it can predict each
//! response. If a balance reaches a threshold, the same transaction resets all accounts.
//! Concurrently, it audits the total at random nodes.

use std::time::Duration;

use axum::http::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora::api::etcd::proto::TxnResponse;
use bitacora::api::etcd::proto::response_op::Response::ResponseRange;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::client::Clients;
use crate::host::mix;

/// The key prefix of all accounts. No other client changes them.
pub const PREFIX: &str = "account-";
const ACCOUNTS: usize = 4;
/// The initial balance of each account.
const EACH: i64 = 100;
/// A balance this high resets all accounts.
const RICH: i64 = 150;

/// The balance of each account.
pub type Money = [i64; ACCOUNTS];

/// The client.
pub struct Bank {
    clients: Clients,
    random: StdRng,
    money: Money,
    /// Number of transactions so far.
    done: u64,
}

impl Bank {
    pub fn new(clients: &Clients) -> Self {
        let random = StdRng::seed_from_u64(mix(clients.plan.seed, 0x6261_6e6b));
        Self { clients: clients.clone(), random, money: [EACH; ACCOUNTS], done: 0 }
    }

    /// Moves money until the clients must stop, and finishes the last transfer. Returns the expected balances.
    pub async fn run(mut self) -> Money {
        self.txn(&json!({"then": open()})).await;
        let audit = audit(self.clients.clone());
        let moves = async {
            while *self.clients.running.borrow() {
                let pause = self.random.random_range(0..=2000);
                tokio::time::sleep(Duration::from_millis(pause)).await;
                self.transfer().await;
            }
        };
        tokio::join!(moves, audit);
        self.money
    }

    async fn transfer(&mut self) {
        let [from, to] = [(); 2].map(|()| self.random.random_range(0..ACCOUNTS));
        let amount = self.random.random_range(1..=2 * EACH);
        let most = self.random.random_range(EACH..=RICH);
        let list = json!({"op": "list", "prefix": PREFIX});
        let mut open_again = vec![json!({"op": "delete", "prefix": PREFIX})];
        open_again.extend(open());
        let nobody_is_rich = json!([{"prefix": PREFIX, "op": "<", "number": RICH}]);
        let answer = self
            .txn(&json!({
                "if": [
                    {"key": key(from), "op": ">", "number": amount - 1},
                    {"key": key(to), "op": "<", "number": most},
                ],
                "then": [
                    {"op": "add", "key": key(from), "amount": -amount},
                    {"op": "add", "key": key(to), "amount": amount},
                    {"op": "txn", "txn": {"if": nobody_is_rich, "else": open_again}},
                    list,
                ],
                "else": [list],
            }))
            .await;
        let may_move = self.money[from] >= amount && self.money[to] < most;
        if may_move {
            self.money[from] -= amount;
            self.money[to] += amount;
        }
        if self.money.iter().any(|money| *money >= RICH) {
            self.money = [EACH; ACCOUNTS];
            self.clients.net.count("accounts_reset");
        }
        let listed = answer["results"].as_array().and_then(|results| Some(money(results.last()?)));
        if answer["succeeded"] != may_move || listed.as_deref() != Some(&self.money[..]) {
            let what = format!("bank: {:?} and {may_move}, not {answer}", self.money);
            self.clients.broken.lock().unwrap().push(what);
        }
        self.clients.net.count("transfers");
    }

    /// Executes a transaction exactly once, and returns the response.
    async fn txn(&mut self, txn: &Value) -> Value {
        self.done += 1;
        let request = Request::post("/v1/txn?timeout=900ms")
            .header("idempotency-key", format!("bank-{}", self.done))
            .body(Bytes::from(txn.to_string()))
            .unwrap();
        self.clients.insist(&mut self.random, &request).await.1
    }
}

/// Lists the accounts at random nodes. The total must be constant.
async fn audit(clients: Clients) {
    let mut random = StdRng::seed_from_u64(mix(clients.plan.seed, 0x0061_7564_6974));
    while *clients.running.borrow() {
        tokio::time::sleep(Duration::from_millis(random.random_range(0..=4000))).await;
        let node = random.random_range(0..clients.plan.nodes());
        if random.random() {
            audit_by_ranges(&clients, node).await;
            continue;
        }
        let list = Request::get(format!("/v1/kv?prefix={PREFIX}&timeout=900ms"));
        let Some(answer) = clients.ask(node, list.body(Bytes::new()).unwrap()).await else {
            continue;
        };
        let told: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        let sum: i64 = money(&told).iter().sum();
        if answer.status == 200 && sum != EACH * ACCOUNTS as i64 {
            clients.broken.lock().unwrap().push(format!("bank: {node} has {sum} in {told}"));
        }
    }
}

/// Reads the accounts as two ranges, in a transaction of etcd's API.
async fn audit_by_ranges(clients: &Clients, node: usize) -> Option<()> {
    let range = |start, end| {
        let [start, end] = [start, end].map(|account| BASE64.encode(key(account)));
        json!({"request_range": {"key": start, "range_end": end}})
    };
    let txn = json!({"success": [range(0, 2), range(2, ACCOUNTS)]}).to_string();
    let txn = Request::post("/v3/kv/txn?timeout=900ms").body(txn.into()).unwrap();
    let answer = clients.ask(node, txn).await.filter(|answer| answer.status == 200)?;
    let told: TxnResponse = serde_json::from_slice(&answer.body).unwrap();
    let accounts = told.responses.iter().flat_map(|one| match &one.response {
        Some(ResponseRange(range)) => &range.kvs[..],
        _ => &[],
    });
    let money = |value: &[u8]| String::from_utf8_lossy(value).parse::<i64>().unwrap();
    if accounts.map(|account| money(&account.value)).sum::<i64>() != EACH * ACCOUNTS as i64 {
        clients.broken.lock().unwrap().push(format!("bank: {node} has a wrong total in {told:?}"));
    }
    clients.net.count("etcd_audits");
    Some(())
}

/// The operations that deposit the initial balances.
fn open() -> Vec<Value> {
    let open = |at| json!({"op": "add", "key": key(at), "amount": EACH});
    (0..ACCOUNTS).map(open).collect()
}

fn key(account: usize) -> String {
    format!("{PREFIX}{account}")
}

/// The values of a list.
fn money(list: &Value) -> Vec<i64> {
    let items = list["items"].as_array().into_iter().flatten();
    items.map(|item| item["value"].as_str().unwrap().parse().unwrap()).collect()
}
