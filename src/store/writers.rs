//! Which tenants write most through this leader, and so shorten the history of all.

use std::collections::BTreeMap;

use bitacora_admission::Tenant;
use bitacora_telemetry::{Counter, Metrics};

/// How many tenants are tracked. All further ones share the metric label `other`.
const TENANTS_MAX: usize = 256;
/// Earlier writes count half after this many bytes.
const HALF_LIFE_BYTES: u64 = 1 << 30;

/// The bytes that each tenant has written. Old writes count less than recent ones.
pub(super) struct Writers {
    tenants: BTreeMap<Tenant, Writer>,
    /// The metric of the tenants that are not tracked.
    other: Counter,
    /// The recent bytes of all tenants, tracked or not.
    total_bytes: u64,
}

/// The writes of one tenant.
struct Writer {
    recent_bytes: u64,
    /// The metric of all bytes that the tenant has written.
    written_bytes: Counter,
}

impl Writers {
    pub(super) fn new(metrics: &Metrics) -> Self {
        Self {
            tenants: BTreeMap::new(),
            other: metrics.written_bytes("other"),
            total_bytes: 0,
        }
    }

    pub(super) fn record(&mut self, metrics: &Metrics, tenant: &Tenant, bytes: u64) {
        if self.total_bytes >= 2 * HALF_LIFE_BYTES {
            self.total_bytes /= 2;
            for writer in self.tenants.values_mut() {
                writer.recent_bytes /= 2;
            }
        }
        self.total_bytes += bytes;

        if self.tenants.len() < TENANTS_MAX && !self.tenants.contains_key(tenant) {
            let writer = Writer {
                recent_bytes: 0,
                written_bytes: metrics.written_bytes(&tenant.to_string()),
            };
            self.tenants.insert(tenant.clone(), writer);
        }
        match self.tenants.get_mut(tenant) {
            Some(writer) => {
                writer.recent_bytes += bytes;
                writer.written_bytes.add(bytes);
            }
            None => self.other.add(bytes),
        }
    }

    /// Names the tenant that has recently written most, with its share of all writes.
    pub(super) fn describe_largest(&self) -> Option<String> {
        let (tenant, writer) = self
            .tenants
            .iter()
            .max_by_key(|(_, writer)| writer.recent_bytes)?;
        let percent = (100 * writer.recent_bytes).checked_div(self.total_bytes)?;
        Some(format!("{tenant} writes most ({percent} %)"))
    }
}
