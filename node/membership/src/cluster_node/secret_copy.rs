//! The keyring in `authority` or `secrets` of `[cluster]`, from which new nodes start. Reports when
//! it is behind, and updates it if it is a Kubernetes Secret.

use super::{ClusterNode, KeyringRefusal, keyring_use::TICK};
use crate::region_secret::RegionSecret;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use cluster::{backoff::Backoff, keyring::Keyring, lock};
use config::Secret;
use outbound::kubernetes::{ApiServer, KubernetesApi};
use std::{collections::HashMap, error::Error, sync::Mutex, time::Duration};
use telemetry::problems::{FoundProblems, ProblemKind};

const RETRY_MAX: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct KubernetesSecret {
    server: ApiServer,
    path: String,
}

impl KubernetesSecret {
    /// The chart names the Secret as NAMESPACE/NAME.
    pub fn for_pod(environment: &HashMap<String, String>) -> Option<Self> {
        let (namespace, name) = environment.get("SHOAL_REGION_SECRET")?.split_once('/')?;
        Some(Self {
            server: ApiServer::for_pod(environment)?,
            path: format!("/api/v1/namespaces/{namespace}/secrets/{name}"),
        })
    }
}

pub(super) struct SecretCopy {
    secret: Option<KubernetesSecret>,
    /// Why the last update of the Secret has failed.
    failure: Mutex<Option<String>>,
}

impl SecretCopy {
    pub(super) fn new(secret: Option<KubernetesSecret>) -> Self {
        Self {
            secret,
            failure: Mutex::default(),
        }
    }
}

impl ClusterNode {
    /// Returns what `authority` or `secrets` of `[cluster]` should contain now.
    pub fn current_secret(&self) -> Result<Secret, KeyringRefusal> {
        let config = &self.cluster_config;
        if config.authority.is_none() && config.secrets.is_none() {
            return Err(KeyringRefusal::Unfit(
                "neither `authority` nor `secrets` is set in [cluster] on this node; run the \
                 command on a node that is configured with the secret"
                    .into(),
            ));
        }

        self.require_membership()?;
        let keyring = self.keyring().ok_or(KeyringRefusal::NoCertificate)?;
        if config.authority.is_none() {
            return Ok(keyring.reveal());
        }

        match RegionSecret::current(self.own_authority(), keyring) {
            Some(secret) => Ok(secret.reveal()),
            None => Err(KeyringRefusal::Unfit(
                "this node has not received its region's new CA yet; retry, or run the command on \
                 another node in the region"
                    .into(),
            )),
        }
    }

    /// Whether the node updates its region's Secret in Kubernetes.
    pub(super) fn has_kubernetes_secret(&self) -> bool {
        self.secret_copy.secret.is_some()
    }

    fn is_configured_keyring_behind(&self) -> bool {
        let configured = || -> Option<Keyring> {
            let snapshot = self.environment()?.snapshot.load();
            let cluster = snapshot.gateway.cluster.as_ref()?;
            match &cluster.authority {
                Some(secret) => Some(secret.reveal().parse::<RegionSecret>().ok()?.keyring),
                None => cluster
                    .tls
                    .as_ref()
                    .and(cluster.secrets.as_ref())?
                    .reveal()
                    .parse()
                    .ok(),
            }
        };

        self.keyring()
            .filter(Keyring::has_history)
            .is_some_and(|ours| configured().is_some_and(|it| it.merged(&ours) != it))
    }

    pub(super) async fn update_secret_copy(&self) {
        let Some(secret) = &self.secret_copy.secret else {
            return;
        };
        let mut pauses = Backoff::new(TICK, RETRY_MAX);

        // The mounted file follows the Secret only after a while.
        let mut written = None;
        loop {
            tokio::time::sleep(pauses.next_delay_with_jitter(self.world.random_u64())).await;
            let (keyring, now) = (self.keyring(), self.world.now());
            let is_written = written
                .as_ref()
                .is_some_and(|(written, at)| *written == keyring && now < *at + RETRY_MAX);
            let mut failure = None;
            if !is_written && self.is_configured_keyring_behind() {
                failure = self
                    .write_secret(secret)
                    .await
                    .err()
                    .map(|error| error.to_string());
                written = failure.is_none().then_some((keyring, now));
            }

            if failure.is_none() {
                pauses.reset();
            }
            *lock(&self.secret_copy.failure) = failure;
        }
    }

    /// The API server refuses the write if another pod has changed the Secret since it was read.
    async fn write_secret(
        &self,
        secret: &KubernetesSecret,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let api = KubernetesApi::new(self.world.clone(), secret.server.clone());
        let mut object = api.get(&secret.path).await?;
        let found: RegionSecret = String::from_utf8(
            BASE64.decode(object["data"]["region"].as_str().unwrap_or_default())?,
        )?
        .parse()?;

        let (ours, tls) = self
            .keyring()
            .zip(self.identity.tls())
            .ok_or("this node has not joined the cluster")?;
        if !found.authority.chain.ends_with(&*tls.roots()) {
            return Err("the CA in the Secret does not chain to this cluster's root CA".into());
        }

        let keyring = found.keyring.merged(&ours);
        if keyring != found.keyring {
            let held = self.own_authority().into_iter().chain([found.authority]);
            let next =
                RegionSecret::current(held, keyring).ok_or("this node does not have the new CA")?;
            object["data"]["region"] = BASE64.encode(next.reveal().reveal()).into();
            api.replace(&secret.path, &object).await?;
        }

        Ok(())
    }

    /// Says why the node could not start again from what `authority` has now.
    fn configured_secret_fault(&self) -> Option<String> {
        let snapshot = self.environment()?.snapshot.load();
        let text = snapshot.gateway.cluster.as_ref()?.authority.as_ref()?;
        if self.cluster_config.authority.as_ref()?.reveal() == text.reveal() {
            return None;
        }

        match RegionSecret::for_node(text, self.cluster_name(), self.region()) {
            Err(error) => Some(error.to_string()),
            Ok(secret)
                if secret
                    .authority
                    .chain
                    .ends_with(&*self.identity.tls()?.roots()) =>
            {
                None
            }
            Ok(_) => Some("the secret belongs to a different cluster".into()),
        }
    }

    pub(super) fn report_outdated_secret(&self, found: &mut FoundProblems) {
        if let Some(fault) = self.configured_secret_fault() {
            let cause =
                format_args!("`[cluster] authority` is no longer valid for this node: {fault}");
            return found.add(ProblemKind::SecretOutdated, self.node_name(), cause);
        }

        let cause = match (&self.secret_copy.secret, &*lock(&self.secret_copy.failure)) {
            (Some(_), Some(why)) => format!("cannot update the region's Kubernetes Secret: {why}"),
            (None, _) if self.is_configured_keyring_behind() => {
                let key = if self.cluster_config.authority.is_some() {
                    "authority"
                } else {
                    "secrets"
                };

                format!(
                    "`[cluster] {key}` predates a key rotation or lock-out; export the current \
                     secret with `shoal cluster export-secret` and deploy it to every node in \
                     region `{}`",
                    self.region()
                )
            }
            _ => return,
        };

        found.add(ProblemKind::SecretOutdated, self.node_name(), cause);
    }
}
