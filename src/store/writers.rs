//! Which tenants write most through this leader, and so shorten the history of all.

use std::collections::BTreeMap;

use bitacora_admission::Tenant;
use bitacora_telemetry::{Counter, Metrics};

/// Further tenants count as one.
const TENANTS_MAX: usize = 256;
/// Earlier writes count half after this many bytes.
const HALF_LIFE_BYTES: u64 = 1 << 30;

pub(super) struct Writers {
    /// The recent bytes of each tenant, and its series.
    tenants: BTreeMap<Tenant, (u64, Counter)>,
    other: Counter,
    total_bytes: u64,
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
            self.tenants
                .values_mut()
                .for_each(|(recent, _)| *recent /= 2);
        }
        self.total_bytes += bytes;
        if self.tenants.len() < TENANTS_MAX && !self.tenants.contains_key(tenant) {
            self.tenants.insert(
                tenant.clone(),
                (0, metrics.written_bytes(&tenant.to_string())),
            );
        }
        let Some((recent, series)) = self.tenants.get_mut(tenant) else {
            return self.other.add(bytes);
        };
        *recent += bytes;
        series.add(bytes);
    }

    /// The largest one with its share, in words.
    pub(super) fn describe_largest(&self) -> Option<String> {
        let (tenant, (bytes, _)) = self.tenants.iter().max_by_key(|(_, (bytes, _))| *bytes)?;
        Some(format!(
            "{tenant} writes most ({} %)",
            (100 * bytes).checked_div(self.total_bytes)?
        ))
    }
}
