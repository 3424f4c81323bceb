//! Checks on a cluster of its own that a declared token becomes valid, and that neither a power
//! loss nor a snapshot revives it after its revocation. It is suspended while the files of a majority
//! lack it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Request, header};
use bitacora_security::token::TokenText;
use bitacora_types::TokenId;
use rand::RngExt;

use crate::gray_failures::{Checked, SETUP_TIMEOUT, ensure};
use crate::plan::Plan;
use crate::run::Simulation;

pub const FILE: &str = "/credentials.toml";
const DECLARATION: &[u8] = b"[tokens.app]\ntoken_file = 'app'\nwrite = ['app/']";
const NODES: [usize; 3] = [0, 1, 2];

impl Simulation {
    pub async fn check_declared_tokens(&mut self) {
        let mut run = Self::new(Arc::new(Plan {
            initial_members: NODES.len(),
            has_secret: true,
            has_credentials_file: true,
            snapshot_entries: 5,
            ..self.plan.without_faults()
        }));
        let result = run.revoke_and_restart().await;
        self.finish_check("declared tokens", run, result).await;
    }

    async fn revoke_and_restart(&mut self) -> Checked {
        self.init_secret();
        let revoked = self.declare(4);
        self.bootstrap().await;
        self.expect_valid(&revoked).await?;
        let response = self.send(Request::delete("/v1/tokens/app")).await;
        ensure(
            response.status == 200,
            &format!("the revocation has failed: {response:?}"),
        )?;
        self.write_and_crash_all().await?;
        // The leader compares its file with the state twice a second.
        self.wait_until(Duration::from_secs(2), |_| false).await;
        let next = self.declare(8);
        self.expect_valid(&next).await?;
        ensure(
            self.write_with(&revoked).await == 401,
            "a revoked token is valid again",
        )?;
        self.suspend_and_resume(&next).await
    }

    /// Makes a few writes, crashes all nodes, and starts them again.
    async fn write_and_crash_all(&mut self) -> Checked {
        for _ in 0..self.random.random_range(0..12) {
            self.expect_write(&[0], SETUP_TIMEOUT).await?;
        }
        for at in NODES {
            let tear = self.random_tear();
            self.kill_node(at, tear).await;
        }
        self.bootstrap().await;
        Ok(())
    }

    async fn suspend_and_resume(&mut self, token: &TokenText) -> Checked {
        let first = self.random.random_range(0..NODES.len());
        for (at, status) in [(first, 200), ((first + 1) % NODES.len(), 401)] {
            self.hosts[at].disk.put(Path::new(FILE), b"");
            self.wait_until(Duration::from_secs(5), |_| false).await;
            let found = self.write_with(token).await;
            ensure(
                found == status,
                &format!("a token that files lack gets {found}"),
            )?;
        }
        self.write_and_crash_all().await?;
        self.wait_until(Duration::from_secs(5), |_| false).await;
        let found = self.write_with(token).await;
        ensure(
            found == 401,
            &format!("a suspended token gets {found} after a restart"),
        )?;
        self.hosts[first].disk.put(Path::new(FILE), DECLARATION);
        self.expect_valid(token).await
    }

    /// The secret comes from real random numbers, so it must not be part of an event.
    fn declare(&self, number: u64) -> TokenText {
        let token = TokenText::generate(TokenId::declared(number).get()).unwrap();
        for host in &self.hosts {
            host.disk.put(Path::new(FILE), DECLARATION);
            host.disk.put(Path::new("/app"), token.as_str().as_bytes());
        }
        token
    }

    async fn expect_valid(&mut self, token: &TokenText) -> Checked {
        let is_applied = |run: &Self| {
            let views = run.views(&run.converged_members().unwrap_or_default());
            views
                .iter()
                .any(|view| view.token(TokenId::new(token.id())).is_some())
        };
        self.wait_until(SETUP_TIMEOUT, is_applied).await;
        let status = self.write_with(token).await;
        ensure(
            status == 200,
            &format!("a declared token is refused with {status}"),
        )
    }

    async fn write_with(&self, token: &TokenText) -> u16 {
        let request = Request::put("/v1/kv/app/a").header(header::AUTHORIZATION, token.as_str());
        self.send(request).await.status
    }
}
