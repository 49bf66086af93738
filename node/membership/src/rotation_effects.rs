//! What the rotation of a secret ends or refills, for the operator who asks for it.

use api::keyring::RotationRequest;
use cluster::keyring::{KeyPurpose, Keyring, RotationStep};
use config::{GatewayConfig, QueueStore};

/// Returns what needs an old key and cannot be counted, so that the operator has to choose the time
/// of its removal.
pub(super) fn use_of_old_key(purpose: KeyPurpose, gateway: &GatewayConfig) -> Option<&'static str> {
    let mut in_brokers = gateway
        .queues
        .iter()
        .filter(|queue| !matches!(queue.config.store, QueueStore::Disk { .. }));

    match purpose {
        KeyPurpose::Pepper
            if gateway
                .providers
                .iter()
                .any(|provider| provider.login().is_some()) =>
        {
            Some(
                "removing the old key will end browser sessions that have been idle since the \
                 rotation",
            )
        }
        KeyPurpose::Hash if in_brokers.any(|queue| queue.config.secrets.is_empty()) => Some(
            "once the old key is removed, messages signed with it that are still queued in a \
             broker will be treated as unsigned and lose their caller identity headers",
        ),
        _ => None,
    }
}

pub(super) fn effects(
    purpose: KeyPurpose,
    request: &RotationRequest,
    keyring: &Keyring,
    gateway: &GatewayConfig,
) -> Vec<String> {
    let of_new_key: &[&str] = match purpose {
        _ if !request.new && matches!(keyring.next_step(purpose, &[]), RotationStep::Remove(_)) => {
            &[
                "only the old key from the last rotation will be removed; pass `--new` to also \
                 create a new key",
            ]
        }
        KeyPurpose::Hash => &[
            "rate limits and quotas will be reset",
            "all caches will be cleared",
            "callers with a sticky-session cookie may be routed to a different endpoint",
        ],
        KeyPurpose::Pepper => &[
            "API keys, client secrets and operator tokens stay valid, and keep their ids",
            "the admin API will no longer recognize earlier `Idempotency-Key` values",
        ],
        KeyPurpose::Token => &["all join tokens will be invalidated"],
    };

    let of_removal = use_of_old_key(purpose, gateway).map(String::from);

    let of_tokens = request.end_tokens.then(|| {
        "all tokens issued by `/auth` will be invalidated; clients must request new ones"
            .to_string()
    });
    let of_memory = gateway.node.state_dir.is_none().then(|| {
        "if no member has a `state_dir`, the new key will be lost when all members stop".to_string()
    });

    of_new_key
        .iter()
        .map(ToString::to_string)
        .chain(of_removal)
        .chain(of_tokens)
        .chain(of_memory)
        .collect()
}
