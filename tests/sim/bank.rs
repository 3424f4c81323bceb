//! The bank workload: a client makes sequential transfers in transactions, so it can predict each
//! response. If a balance reaches a threshold, the same transaction resets all accounts.
//! Concurrently, it audits the total at random nodes.

use std::time::Duration;

use axum::http::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_etcd_api::proto::TxnResponse;
use bitacora_etcd_api::proto::response_op::Response::ResponseRange;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::client::ClientContext;
use crate::host::derive_seed;

/// The key prefix of all accounts. No other client changes them.
pub const PREFIX: &str = "account-";
const ACCOUNTS: usize = 4;
/// The initial balance of each account.
const INITIAL_BALANCE: i64 = 100;
/// A balance this high resets all accounts.
const RESET_THRESHOLD: i64 = 150;

/// The balance of each account.
pub type Balances = [i64; ACCOUNTS];

/// The client.
pub struct BankClient {
    clients: ClientContext,
    random: StdRng,
    balances: Balances,
    /// Number of transactions so far.
    txn_count: u64,
}

impl BankClient {
    pub fn new(clients: &ClientContext) -> Self {
        let random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, 0x6261_6e6b));
        Self {
            clients: clients.clone(),
            random,
            balances: [INITIAL_BALANCE; ACCOUNTS],
            txn_count: 0,
        }
    }

    /// Moves money until the clients must stop, and finishes the last transfer. Returns the
    /// expected balances.
    pub async fn run(mut self) -> Balances {
        self.txn(&json!({"then": deposit_ops()})).await;
        let audit = audit(self.clients.clone());
        let moves = async {
            while *self.clients.running.borrow() {
                let pause = self.random.random_range(0..=2000);
                tokio::time::sleep(Duration::from_millis(pause)).await;
                self.transfer().await;
            }
        };
        tokio::join!(moves, audit);
        self.balances
    }

    async fn transfer(&mut self) {
        let [from, to] = [(); 2].map(|()| self.random.random_range(0..ACCOUNTS));
        let amount = self.random.random_range(1..=2 * INITIAL_BALANCE);
        let max = self.random.random_range(INITIAL_BALANCE..=RESET_THRESHOLD);
        let list = json!({"op": "list", "prefix": PREFIX});
        let mut reset = vec![json!({"op": "delete", "prefix": PREFIX})];
        reset.extend(deposit_ops());
        let all_below_threshold = json!([{"prefix": PREFIX, "op": "<", "number": RESET_THRESHOLD}]);
        let response = self
            .txn(&json!({
                "if": [
                    {"key": key(from), "op": ">", "number": amount - 1},
                    {"key": key(to), "op": "<", "number": max},
                ],
                "then": [
                    {"op": "add", "key": key(from), "amount": -amount},
                    {"op": "add", "key": key(to), "amount": amount},
                    {"op": "txn", "txn": {"if": all_below_threshold, "else": reset}},
                    list,
                ],
                "else": [list],
            }))
            .await;
        let may_move = self.balances[from] >= amount && self.balances[to] < max;
        if may_move {
            self.balances[from] -= amount;
            self.balances[to] += amount;
        }
        if self
            .balances
            .iter()
            .any(|balances| *balances >= RESET_THRESHOLD)
        {
            self.balances = [INITIAL_BALANCE; ACCOUNTS];
            self.clients.net.count("accounts_reset");
        }
        let listed = response["results"]
            .as_array()
            .and_then(|results| Some(balances(results.last()?)));
        // A discard has come between the transaction and its retry.
        let is_evicted = response["results"][0]["evicted"] == true;
        let is_right = is_evicted || listed.as_deref() == Some(&self.balances[..]);
        if response["succeeded"] != may_move || !is_right {
            let message = format!("bank: {:?} and {may_move}, not {response}", self.balances);
            self.clients.violations.lock().unwrap().push(message);
        }
        self.clients.net.count("transfers");
    }

    /// Executes a transaction exactly once, and returns the response.
    async fn txn(&mut self, txn: &Value) -> Value {
        self.txn_count += 1;
        let request = Request::post("/v1/txn?timeout=900ms")
            .header("idempotency-key", format!("bank-{}", self.txn_count))
            .body(Bytes::from(txn.to_string()))
            .unwrap();
        self.clients
            .send_with_retry(&mut self.random, &request)
            .await
            .1
    }
}

/// Lists the accounts at random nodes. The total must be constant.
async fn audit(clients: ClientContext) {
    let mut random = StdRng::seed_from_u64(derive_seed(clients.plan.seed, 0x0061_7564_6974));
    while *clients.running.borrow() {
        tokio::time::sleep(Duration::from_millis(random.random_range(0..=4000))).await;
        let node = random.random_range(0..clients.plan.nodes());
        if random.random() {
            audit_by_ranges(&clients, node).await;
            continue;
        }
        let list = Request::get(format!("/v1/kv?prefix={PREFIX}&timeout=900ms"));
        let Some(response) = clients
            .send_once(node, list.body(Bytes::new()).unwrap())
            .await
        else {
            continue;
        };
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let sum: i64 = balances(&body).iter().sum();
        if response.status == 200 && sum != INITIAL_BALANCE * ACCOUNTS as i64 {
            clients
                .violations
                .lock()
                .unwrap()
                .push(format!("bank: {node} has {sum} in {body}"));
        }
    }
}

/// Reads the accounts as two ranges, in a transaction of etcd's API.
async fn audit_by_ranges(clients: &ClientContext, node: usize) -> Option<()> {
    let range = |start, end| {
        let [start, end] = [start, end].map(|account| BASE64.encode(key(account)));
        json!({"request_range": {"key": start, "range_end": end}})
    };
    let txn = json!({"success": [range(0, 2), range(2, ACCOUNTS)]}).to_string();
    let txn = Request::post("/v3/kv/txn?timeout=900ms")
        .body(txn.into())
        .unwrap();
    let response = clients
        .send_once(node, txn)
        .await
        .filter(|response| response.status == 200)?;
    let body: TxnResponse = serde_json::from_slice(&response.body).unwrap();
    let accounts = body.responses.iter().flat_map(|one| match &one.response {
        Some(ResponseRange(range)) => &range.kvs[..],
        _ => &[],
    });
    let parse_balance = |value: &[u8]| String::from_utf8_lossy(value).parse::<i64>().unwrap();
    if accounts
        .map(|account| parse_balance(&account.value))
        .sum::<i64>()
        != INITIAL_BALANCE * ACCOUNTS as i64
    {
        clients
            .violations
            .lock()
            .unwrap()
            .push(format!("bank: {node} has a wrong total in {body:?}"));
    }
    clients.net.count("etcd_audits");
    Some(())
}

/// The operations that deposit the initial balances.
fn deposit_ops() -> Vec<Value> {
    let deposit_ops = |at| json!({"op": "add", "key": key(at), "amount": INITIAL_BALANCE});
    (0..ACCOUNTS).map(deposit_ops).collect()
}

fn key(account: usize) -> String {
    format!("{PREFIX}{account}")
}

/// The values of a list.
fn balances(list: &Value) -> Vec<i64> {
    let items = list["items"].as_array().into_iter().flatten();
    items
        .map(|item| item["value"].as_str().unwrap().parse().unwrap())
        .collect()
}
