//! The limits that shoal checks as a rate limit service for Envoy. Converts descriptor values to
//! rate limit keys, and formats them for operators.

use super::LiveLimit;
use actors::limiter::{KeyHash, Limiter};
use config::{DescriptorTable, EnvoyMatch, EnvoyRate, GatewayConfig, Limit, RouteId};
use http::HeaderName;
use protocol::field_values::quoted_string;
use std::sync::Arc;

/// The longest value of an Envoy rate limit descriptor that operators are shown, in bytes. A longer
/// one is shown as its hash, so that it stays distinct.
const SHOWN_MAX: usize = 128;

pub struct EnvoyLimits {
    /// Maps Envoy's descriptors to positions in `limits`.
    pub table: DescriptorTable,
    pub limits: Vec<EnvoyLimit>,
}

pub struct EnvoyLimit {
    pub live: LiveLimit,
    pub envoy: Arc<EnvoyMatch>,
    pub rate: EnvoyRate,
    /// The route id under which usage reports list this limit.
    pub route: RouteId,
    /// For each descriptor entry that is part of the limit key, whether operators see its values in
    /// clear rather than hashed.
    shown: Vec<bool>,
}

impl EnvoyLimits {
    pub fn prepare(gateway: &GatewayConfig, limiter: &Limiter) -> Self {
        let redact = &gateway.telemetry.access_log.redact;
        let limits: Vec<_> = gateway
            .limits
            .iter()
            .filter_map(|limit| EnvoyLimit::prepare(limit, redact, limiter))
            .collect();
        Self {
            table: DescriptorTable::new(limits.iter().map(|it| &*it.live.limit)),
            limits,
        }
    }
}

impl EnvoyLimit {
    fn prepare(limit: &Arc<Limit>, redact: &[HeaderName], limiter: &Limiter) -> Option<Self> {
        let envoy = limit.envoy.clone()?;
        let is_secret = |key: &str| {
            redact
                .iter()
                .any(|name| name.as_str().eq_ignore_ascii_case(&key.replace('_', "-")))
        };

        let policy = limiter.prepare_policy(limit);
        if envoy.reported {
            policy.carry_debt();
        }

        Some(Self {
            live: LiveLimit {
                limit: limit.clone(),
                policy,
                quoted_name: quoted_string(limit.name.as_str()),
            },
            rate: EnvoyRate::from_limit(limit),
            route: RouteId::new(format!("envoy:{}", limit.name)),
            shown: envoy
                .counted()
                .map(|entry| entry.is_shown && !is_secret(&entry.key))
                .collect(),
            envoy,
        })
    }

    /// Hashes the values of an Envoy rate limit descriptor's counted entries into a rate limit key.
    pub fn key<'a>(&self, values: impl IntoIterator<Item = &'a [u8]>) -> KeyHash {
        let mut hasher = self.live.policy.key_hasher();
        for value in values {
            hasher.value(value);
        }
        hasher.finish()
    }

    /// Formats the values of an Envoy rate limit descriptor's counted entries for operators. Only
    /// those marked in `shown` may appear in clear; the rest are hashed, because Envoy does not say
    /// where a value is from, so any may be a credential.
    pub fn displayed_key<'a>(&self, values: impl IntoIterator<Item = &'a [u8]>) -> Vec<String> {
        let is_plain = |text: &&str| {
            (1..=SHOWN_MAX).contains(&text.len())
                && !text.starts_with('#')
                && !text.contains(char::is_control)
        };

        let one = |(value, is_shown): (&[u8], &bool)| match str::from_utf8(value)
            .ok()
            .filter(|text| *is_shown && is_plain(text))
        {
            Some(text) => text.to_string(),
            None => format!("#{:016x}", self.key([value]).bits()),
        };

        values.into_iter().zip(&self.shown).map(one).collect()
    }
}
