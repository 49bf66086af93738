//! Clients and API keys outlive the chart's pods, by volumes and by backups.

use super::{LOOK, PATIENCE, Place, QUICK};
use shoal_tests::{ask, manual::recipe, peers::printed, request, wait::eventually};
use std::net::{IpAddr, SocketAddr};
use tokio::time::{sleep, timeout};

#[tokio::test(flavor = "multi_thread")]
async fn clients_outlive_all_pods_that_have_volumes() {
    let place = Place::new().await;
    let install = format!(
        "install shoal CHART --namespace shop --create-namespace --set \
         region=eu,{QUICK}"
    );
    printed(&place.helm(&install).await);
    let pods = place.until_ready("shop", 2).await;
    place.until_together(&[("shop", &pods)]).await;

    let client = place
        .order(
            "shop",
            pods["shoal-0"],
            "POST /v1/clients",
            r#"{"name":"acme"}"#,
        )
        .await;
    assert_eq!(client["name"], "acme", "{client}");

    // kubectl waits for a name to go, and may miss the moment before a new pod has the same name.
    place
        .kubectl("delete pod --all --namespace shop --wait=false", "")
        .await;
    let new = place.until_ready("shop", 2).await;
    assert!(
        new.iter().all(|(name, address)| pods[name] != *address),
        "{new:?} are the old pods"
    );

    let client = place
        .order("shop", new["shoal-0"], "GET /v1/clients/acme", "")
        .await;
    assert_eq!(client["name"], "acme", "{client}");
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::print_stdout, reason = "the manual has this time")]
async fn a_key_works_again_after_the_namespace_was_deleted_and_restored_from_its_backup() {
    let place = Place::new().await;
    let file = place.folder.path().join("shop.toml");
    let routes = "[auth.keys]\ntype = \"api_key\"\n[[route]]\nmatch = \"/hello\"\nauth = \"keys\"\n\
                  respond = { status = 204 }\n";
    std::fs::write(&file, routes).expect("a file");

    // The kubelet of the tests keeps the folder of a claim, as a volume with the policy `Retain`
    // does.
    let install = async |more: &str| {
        place.kubectl("create namespace shop", "").await;
        place
            .kubectl(
                "create secret generic backup --namespace shop \
                 --from-literal=passphrase=seven-quiet-herons",
                "",
            )
            .await;

        let values = format!(
            "region=eu,persistence.enabled=false,backup.claim=backups,\
             backup.passphraseSecret=backup,backup.keep=2,{more},{QUICK}"
        );
        printed(
            &place
                .helm(&format!(
                    "install shoal CHART --namespace shop --set {values} --set-file config={}",
                    file.display()
                ))
                .await,
        );

        place.until_ready("shop", 2).await
    };

    let pods = install("backup.every=3s").await;
    place.until_together(&[("shop", &pods)]).await;
    let pod = *pods.values().next().expect("a pod");
    place
        .order("shop", pod, "POST /v1/clients", r#"{"name":"acme"}"#)
        .await;

    let made = place
        .order("shop", pod, "POST /v1/apikeys", r#"{"client":"acme"}"#)
        .await;
    let key = made["key"]
        .as_str()
        .unwrap_or_else(|| panic!("no key: {made}"));

    let backups = || {
        place
            .kubelet
            .logs()
            .matches("/var/backups/shoal/shoal-")
            .count()
    };

    let before = backups();

    // Each pod may be making one that lacks the key.
    let later = async {
        while backups() < before + 3 {
            sleep(LOOK).await;
        }
    };
    assert!(
        timeout(PATIENCE, later).await.is_ok(),
        "no backups are made:\n{}",
        place.kubelet.logs()
    );

    place.kubectl("delete namespace shop", "").await;

    let begun = std::time::Instant::now();
    for pod in install("restore.file=latest").await.values() {
        let asked = async |key: &str| {
            ask(
                SocketAddr::new(*pod, 8080),
                request("GET /hello", &[&format!("x-api-key: {key}")], ""),
            )
            .await
            .status
        };

        assert_eq!(
            (asked(key).await, asked("wrong").await),
            (204, 401),
            "{}",
            place.kubelet.logs()
        );
    }

    println!(
        "from `helm install` to the first request with the key: {:?}",
        begun.elapsed()
    );
}

impl Place {
    /// Installs one pod whose route needs an API key, and returns it with such a key.
    async fn install_with_key(&self, values: &str) -> (IpAddr, String) {
        let file = self.folder.path().join("shop.toml");
        std::fs::write(
            &file,
            "[auth.keys]\ntype = 'api_key'\n[[route]]\nmatch = '/hello'\n\
             respond = { status = 204 }\n",
        )
        .expect("a file");

        self.kubectl("create namespace gateway", "").await;
        self.kubectl(
            "create secret generic backup --namespace gateway \
             --from-literal=passphrase=seven-quiet-herons",
            "",
        )
        .await;

        let values = format!(
            "--set region=eu,replicas=1,persistence.enabled=false,{values}{QUICK} --set-file \
             config={}",
            file.display()
        );
        printed(
            &self
                .helm(&format!("install shoal CHART --namespace gateway {values}"))
                .await,
        );

        let pod = self.only_pod().await;
        self.order("gateway", pod, "POST /v1/clients", r#"{"name":"acme"}"#)
            .await;
        let made = self
            .order("gateway", pod, "POST /v1/apikeys", r#"{"client":"acme"}"#)
            .await;
        (pod, made["key"].as_str().expect("a key").into())
    }

    /// Returns the check among the hooks that Argo CD would run before a sync with these values.
    async fn check_of_argo_cd(&self, values: &str) -> String {
        let command = format!(
            "template shoal CHART --namespace gateway --show-only templates/rollback.yaml --set \
             region=eu,replicas=1,{values},{QUICK}"
        );
        let rendered = printed(&self.helm(&command).await);

        let objects = rendered.split("\n---\n");
        let hooks: Vec<_> = objects.filter(|it| it.contains("pre-upgrade")).collect();
        hooks.join("\n---\n")
    }

    async fn only_pod(&self) -> IpAddr {
        self.until_ready("gateway", 1)
            .await
            .into_values()
            .next()
            .expect("a pod")
    }

    /// Ends all pods before a new one starts.
    async fn lose_pods(&self, workload: &str) -> IpAddr {
        self.kubectl(
            &format!("scale {workload}/shoal --namespace gateway --replicas=0"),
            "",
        )
        .await;

        eventually("no pods", async || {
            self.kubectl("get pods --namespace gateway --output name", "")
                .await
                .is_empty()
        })
        .await;
        self.kubectl(
            &format!("scale {workload}/shoal --namespace gateway --replicas=1"),
            "",
        )
        .await;

        self.only_pod().await
    }

    async fn reports(&self, pod: IpAddr, text: &str) -> bool {
        self.order("gateway", pod, "GET /v1/problems", "")
            .await
            .to_string()
            .contains(text)
    }
}

async fn status_of(key: &str, pod: IpAddr) -> u16 {
    ask(
        SocketAddr::new(pod, 8080),
        request("GET /hello", &[&format!("x-api-key: {key}")], ""),
    )
    .await
    .status
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_moves_from_pods_without_volumes_to_pods_with_them_and_no_rollback_loses_it() {
    let place = Place::new().await;
    let (pod, key) = place.install_with_key("").await;
    assert!(place.reports(pod, "records_in_memory").await);

    let refusals = || {
        place
            .kubelet
            .logs()
            .matches("lose the cluster's API")
            .count()
    };
    let hooks = place.check_of_argo_cd("persistence.enabled=true").await;
    place
        .kubectl("apply --namespace gateway -f -", &hooks)
        .await;
    eventually("the refusal of the sync", async || refusals() == 1).await;

    for line in recipe("kubernetes.md", "persistence.enabled=true --wait").lines() {
        printed(
            &place
                .helm(line.strip_prefix("helm ").expect("a command of Helm"))
                .await,
        );
    }

    assert_eq!(
        place
            .kubectl("get deployments --namespace gateway --output name", "")
            .await,
        ""
    );

    // The first revision has no volumes, and the third is the present one.
    let to_first = place.helm("rollback shoal 1 --namespace gateway").await;
    assert!(!to_first.status.success() && refusals() == 2);
    let cancel = recipe("kubernetes.md", "status=pending-rollback");
    place
        .kubectl(cancel.trim_start_matches("kubectl "), "")
        .await;
    printed(
        &place
            .helm("upgrade shoal CHART --namespace gateway --reuse-values")
            .await,
    );
    printed(&place.helm("rollback shoal 3 --namespace gateway").await);

    let pod = place.lose_pods("statefulset").await;
    assert_eq!(
        (status_of(&key, pod).await, status_of("wrong", pod).await),
        (204, 401),
        "{}",
        place.kubelet.logs()
    );
    assert!(!place.reports(pod, "records_in_memory").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_that_have_started_empty_keep_the_good_backup_and_say_how_to_restore_it() {
    let place = Place::new().await;
    let (pod, key) = place
        .install_with_key(
            "backup.claim=backups,backup.passphraseSecret=backup,backup.keep=1,backup.every=3s,",
        )
        .await;

    let backups = || place.kubelet.logs().matches(".backup\n").count();
    let before = backups();
    eventually("a backup with the key", async || backups() >= before + 2).await;
    assert!(!place.reports(pod, "records_in_memory").await);

    let pod = place.lose_pods("deployment").await;
    assert_eq!(status_of(&key, pod).await, 401);

    let advice = "CHART --reset-then-reuse-values --set restore.file=latest";
    eventually("the advice", async || place.reports(pod, advice).await).await;
    printed(
        &place
            .helm(&format!(
                "upgrade shoal {advice} --namespace gateway --wait"
            ))
            .await,
    );

    assert_eq!(
        status_of(&key, place.only_pod().await).await,
        204,
        "{}",
        place.kubelet.logs()
    );
}
