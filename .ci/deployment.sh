# Checks workflows, alert rules and Terraform files. .ci/run reads this file.

# Workflows and pipelines, against the schemas that come with the checkers.
deployment_files() {
    local venv="$target/deployment"
    from_pypi deployment check-jsonschema zizmor
    "$venv/bin/check-jsonschema" --builtin-schema vendor.github-workflows .github/workflows/*.yml
    # Its patterns are not written for Unicode.
    "$venv/bin/check-jsonschema" --builtin-schema vendor.azure-pipelines --data-transform azure-pipelines --regex-variant nonunicode \
        deploy/azure-pipelines.yml
    "$venv/bin/zizmor" --offline --no-progress --quiet .github/workflows
    alert_rules
}

# Alerts, dashboard and the chart's ServiceMonitor, in Prometheus itself.
alert_rules() (
    local folder
    folder=$(realpath -m "$target/prometheus")
    PATH="$PATH:$folder/usr/bin"
    command -v prometheus >/dev/null || unpack_package prometheus "$folder"
    # After Debian 12 it is a package of its own.
    command -v promtool >/dev/null || unpack_package promtool "$folder"
    promtool test rules deploy/alerts.test.yml
    conda_peers
    python3 tests/helm/monitoring.py "$target/peers/bin"
)

# With the providers of conda-forge and no others, and with mocks of them in the tests: nothing reaches a registry or Azure.
terraform_files() (
    local folder="$target/terraform" copy="$target/terraform-files"
    from_conda terraform terraform=1.15 terraform-provider-azurerm=4.59 terraform-provider-helm=3.1 terraform-provider-kubernetes=2.38
    export CHECKPOINT_DISABLE=1 TF_IN_AUTOMATION=1 TF_CLI_ARGS=-no-color PATH="$folder/bin:$PATH"
    terraform fmt -check -diff -recursive deploy/terraform
    # A copy, because `init` writes a lock file that fits only these builds of the providers.
    rm -rf "$copy"
    mkdir "$copy"
    git ls-files -z --cached --others --exclude-standard deploy | xargs -0 cp --parents --target-directory "$copy"
    cd "$copy/deploy/terraform/azure"
    terraform init -backend=false -input=false -plugin-dir="$folder/plugins" >/dev/null
    terraform validate
    # Terraform cannot mock ephemeral resources, so the copy gets the data sources with the same attributes.
    sed -i -E 's/^ephemeral "/data "/; s/ephemeral\.azurerm/data.azurerm/; s/azurerm_key_vault_certificate/&_data/' gateway/*.tf
    terraform test
)
