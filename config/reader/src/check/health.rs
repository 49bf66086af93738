//! Checks `health`, `outlier` and `breaker` of a service.

use super::span_of;
use crate::file::{
    ConfigReader,
    health::{BreakerTable, HealthTable, OutlierTable, ProbeKeyword, StatusRangeValue},
};
use config::{
    BreakerPolicy, ErrorRatePolicy, HealthPolicy, OutlierPolicy, ProbeKind, StatusRange,
    format_duration, problem::codes, source_text::Spanned,
};
use std::{sync::Arc, time::Duration};

/// Maximum time that an endpoint can be ejected before it is tested again. The shared state of an
/// endpoint has no room for more.
const EJECTION_MAX: Duration = Duration::from_secs(3_600);

/// The minimum interval between active health checks of an endpoint.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

pub(super) fn health(
    table: &Spanned<HealthTable>,
    r: &mut ConfigReader<'_>,
) -> Option<HealthPolicy> {
    if table.meta.has_valid(&["kind"]) {
        check_foreign_keys(table, r);
    }

    let probe = probe(table, r)?;
    if let Some(body) = &table.body
        && body.is_empty()
    {
        r.problems
            .error(
                codes::EMPTY,
                body.at,
                "`body` is empty, so it matches every health check response",
            )
            .help("remove `body`");
    }

    check_timing(table, r);

    Some(HealthPolicy {
        probe,
        port: table.port.map(|port| port.get()),
        interval: table.interval.value,
        jitter: table.jitter.value,
        timeout: table.timeout.value,
        unhealthy: table.unhealthy.get(),
        healthy: table.healthy.get(),
    })
}

fn probe(table: &Spanned<HealthTable>, r: &mut ConfigReader<'_>) -> Option<ProbeKind> {
    let at = table.at;
    Some(match table.kind.value {
        ProbeKeyword::Http => {
            if table.path.is_none()
                && table.meta.has_valid(&["kind", "path"])
                && !r.texts.is_damaged(at)
            {
                let problem = r.problems.error(
                    codes::MISSING_KEY,
                    at,
                    "`path` is required for health checks of kind `http`",
                );
                problem.help(
                    "add `path = \"/healthz\"`, or set `kind = \"tcp\"` to check only the \
                     connection",
                );
            }

            ProbeKind::Http {
                path: table.path.as_ref().map(|path| Arc::clone(&path.value.0))?,
                host: table.host.as_ref().map(|host| host.value.0.clone()),
                statuses: statuses(table, r),
                body: table.body.as_ref().map(|body| Arc::clone(&body.value)),
            }
        }
        ProbeKeyword::Tcp => ProbeKind::Tcp,
        ProbeKeyword::Grpc => ProbeKind::Grpc {
            service: table
                .grpc_service
                .as_ref()
                .map_or_else(|| "".into(), |name| Arc::clone(&name.value)),
        },
    })
}

fn check_timing(table: &HealthTable, r: &mut ConfigReader<'_>) {
    if table.interval.value < INTERVAL_MIN {
        let message = format!(
            "`interval` must be at least {}, got {}",
            format_duration(INTERVAL_MIN),
            format_duration(table.interval.value)
        );
        r.problems
            .error(codes::OUT_OF_RANGE, table.interval.at, message);
    } else if table.timeout.value > table.interval.value
        && table.meta.has_valid(&["timeout", "interval"])
    {
        let timeout = format_duration(table.timeout.value);
        let interval = format_duration(table.interval.value);
        let message = format!(
            "`timeout` ({timeout}) is longer than `interval` ({interval}), so health checks would \
             overlap"
        );
        r.problems
            .error(codes::CONTRADICTION, table.timeout.at, message)
            .help("reduce `timeout`, or increase `interval`");
    }
}

fn statuses(table: &HealthTable, r: &mut ConfigReader<'_>) -> Vec<StatusRange> {
    let Some(written) = &table.statuses else {
        return vec![StatusRangeValue::OK];
    };

    if written.is_empty() && table.meta.has_valid(&["statuses"]) {
        r.problems
            .error(
                codes::EMPTY,
                written.at,
                "`statuses` is empty, so every health check would fail",
            )
            .help("list the healthy status codes, for example `statuses = [\"200-299\"]`");
    }

    written.iter().map(|range| range.value.0).collect()
}

/// Reports keys that belong to another kind of probe and would have no effect.
fn check_foreign_keys(table: &HealthTable, r: &mut ConfigReader<'_>) {
    // Each key with its location, and the kind of probe that takes it.
    let keys = [
        ("path", span_of(&table.path), "http"),
        ("host", span_of(&table.host), "http"),
        ("statuses", span_of(&table.statuses), "http"),
        ("body", span_of(&table.body), "http"),
        ("grpc_service", span_of(&table.grpc_service), "grpc"),
    ];

    let kind = table.kind.value.as_str();
    for (key, at, kind_of_key) in keys {
        if let Some(at) = at
            && kind_of_key != kind
        {
            let message = format!(
                "`{key}` applies only to `{kind_of_key}` health checks, but `kind` is `{kind}`"
            );
            r.problems
                .error(codes::EXCLUSIVE_KEYS, at, message)
                .help(format!("remove `{key}`, or set `kind = \"{kind_of_key}\"`"))
                .also(table.kind.at);
        }
    }
}

/// Checks `outlier` of a service and returns its policy; `None` if endpoints are not ejected.
pub(super) fn outlier(table: &OutlierTable, r: &mut ConfigReader<'_>) -> Option<OutlierPolicy> {
    let base = &table.base_ejection_time;
    let max = &table.max_ejection_time;
    if max.value > EJECTION_MAX {
        report_too_long("max_ejection_time", max, r);
    } else if base.value > max.value
        && table
            .meta
            .has_valid(&["base_ejection_time", "max_ejection_time"])
    {
        let message = format!(
            "`base_ejection_time` ({}) must not exceed `max_ejection_time` ({})",
            format_duration(base.value),
            format_duration(max.value)
        );
        r.problems
            .error(codes::CONTRADICTION, base.at, message)
            .help("increase `max_ejection_time`, or reduce `base_ejection_time`");
    }

    let threshold = table.failure_percentage_threshold.as_ref();
    if let Some(threshold) = threshold
        && threshold.value.0 == 0.0
    {
        let message = "`failure_percentage_threshold` must be greater than 0%, or endpoints with \
                       no failures would be ejected";
        r.problems
            .error(codes::OUT_OF_RANGE, threshold.at, message)
            .help("remove the key to disable ejection by failure percentage");
    }

    table.enabled.value.then(|| OutlierPolicy {
        consecutive_5xx: table.consecutive_5xx.get(),
        consecutive_gateway_failure: table.consecutive_gateway_failure.get(),
        consecutive_local_origin_failure: table.consecutive_local_origin_failure.get(),
        interval: table.interval.value,
        base_ejection_time: base.value,
        max_ejection_time: max.value,
        max_ejection_time_jitter: table.max_ejection_time_jitter.value,
        max_ejection_percent: table.max_ejection_percent.value,
        min_healthy: table.min_healthy.get(),
        success_rate_minimum_hosts: table.success_rate_minimum_hosts.get(),
        success_rate_request_volume: table.success_rate_request_volume.get(),
        success_rate_stdev_factor: table.success_rate_stdev_factor.get(),
        failure_percentage_threshold: threshold.map(|threshold| threshold.value),
        failure_percentage_minimum_hosts: table.failure_percentage_minimum_hosts.get(),
        failure_percentage_request_volume: table.failure_percentage_request_volume.get(),
        successful_active_health_check_uneject_host: table
            .successful_active_health_check_uneject_host
            .value,
    })
}

pub(super) fn breaker(table: &BreakerTable, r: &mut ConfigReader<'_>) -> BreakerPolicy {
    let open = &table.open;
    let max = &table.open_max;
    if max.value > EJECTION_MAX {
        report_too_long("open_max", max, r);
    } else if open.value > max.value && table.meta.has_valid(&["open", "open_max"]) {
        let message = format!(
            "`open` ({}) must not exceed `open_max` ({})",
            format_duration(open.value),
            format_duration(max.value)
        );
        r.problems
            .error(codes::CONTRADICTION, open.at, message)
            .help("increase `open_max`, or reduce `open`");
    }

    if let Some(ratio) = &table.error_ratio
        && ratio.value.0 == 0.0
    {
        let message = "`error_ratio` must be greater than 0%, or the circuit breaker would open \
                       without any errors";
        r.problems
            .error(codes::OUT_OF_RANGE, ratio.at, message)
            .help("remove `error_ratio` to disable the circuit breaker");
    }

    if table.window.value > EJECTION_MAX {
        report_too_long("window", &table.window, r);
    }

    BreakerPolicy {
        max_requests: table.max_requests.map(|most| most.get()),
        max_requests_per_endpoint: table.max_requests_per_endpoint.map(|most| most.get()),
        max_waiting: table.max_waiting.get(),
        errors: table.error_ratio.as_ref().map(|ratio| ErrorRatePolicy {
            ratio: ratio.value,
            window: table.window.value,
            min_requests: table.min_requests.get(),
            open: open.value,
            open_max: max.value,
        }),
        half_open: table.half_open.get(),
    }
}

fn report_too_long(key: &str, value: &Spanned<Duration>, r: &mut ConfigReader<'_>) {
    let message = format!(
        "`{key}` must be at most {}, got {}",
        format_duration(EJECTION_MAX),
        format_duration(value.value)
    );
    r.problems.error(codes::OUT_OF_RANGE, value.at, message);
}
