# The same as .github/workflows/ for Azure DevOps: every change runs .ci/run; a tag such as v0.2.0 also pushes the image and the chart to an
# Azure container registry. Azure's own agents are x86_64; for arm64, run the stage `release` on a pool of yours as well.
#
# Before the first tag:
#   - make a service connection to Azure of the kind "workload identity federation", which has no secret
#   - grant its principal the role AcrPush on the registry
#   - write the names of both into the variables below
trigger:
  branches:
    include: [main]
  tags:
    include: ["v*"]
pr: [main]

variables:
  serviceConnection: shoal-registry
  # The name without .azurecr.io.
  registry: example

stages:
  - stage: check
    jobs:
      - job: check
        pool:
          vmImage: ubuntu-24.04
        timeoutInMinutes: '60'
        steps:
          - checkout: self
          - task: Cache@2
            inputs:
              key: 'cargo | "$(Agent.OS)" | Cargo.lock'
              restoreKeys: 'cargo | "$(Agent.OS)"'
              path: target
          - bash: bash .ci/run
            displayName: Everything that a change has to pass

  - stage: release
    dependsOn: check
    condition: and(succeeded(), startsWith(variables['Build.SourceBranch'], 'refs/tags/v'))
    jobs:
      - job: build
        pool:
          vmImage: ubuntu-24.04
        # Its C library is the oldest that the programs have to run with. The same as in deploy/Dockerfile.
        container: rust:1.95-bookworm
        timeoutInMinutes: '120'
        steps:
          - checkout: self
          - bash: |
              set -euo pipefail
              git config --global --add safe.directory "$(Build.SourcesDirectory)"
              rustup component add llvm-tools
              deploy/release.sh "$(Build.ArtifactStagingDirectory)"
            displayName: Build the release
          - publish: $(Build.ArtifactStagingDirectory)
            artifact: release

      - job: push
        dependsOn: build
        pool:
          vmImage: ubuntu-24.04
        steps:
          - checkout: self
          - download: current
            artifact: release
          - task: AzureCLI@2
            displayName: Push the image and the chart
            inputs:
              azureSubscription: $(serviceConnection)
              scriptType: bash
              scriptLocation: inlineScript
              inlineScript: |
                set -euo pipefail
                version=${BUILD_SOURCEBRANCHNAME#v}
                registry=$(registry).azurecr.io
                # The user name that registries expect beside a token of Entra.
                user=00000000-0000-0000-0000-000000000000
                token=$(az acr login --name "$(registry)" --expose-token --output tsv --query accessToken)
                echo "$token" | skopeo login "$registry" --username "$user" --password-stdin
                skopeo copy "oci-archive:$(Pipeline.Workspace)/release/shoal-$version-linux-amd64.oci.tar" "docker://$registry/shoal:$version"
                echo "$token" | helm registry login "$registry" --username "$user" --password-stdin
                sed -i "s|^  repository: shoal$|  repository: $registry/shoal|" deploy/helm/shoal/values.yaml
                helm package deploy/helm/shoal --version "$version" --app-version "$version"
                helm push "shoal-$version.tgz" "oci://$registry/charts"
