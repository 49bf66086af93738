# The same as .github/workflows/ for Azure DevOps: every change runs .ci/run, and every night `.ci/run all`; a tag such as v0.7.0 also pushes
# the image and the chart to an Azure container registry. Azure's own agents are x86_64; for arm64, run the stage `release` on a pool of yours
# as well. The night and the release may take more than the 60 minutes that a free job of a private project gets.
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
schedules:
  - cron: "17 2 * * *"
    displayName: nightly
    branches:
      include: [main]
    # Also without a change: the programs that the tests talk to get new versions.
    always: 'true'

variables:
  serviceConnection: shoal-registry
  # The name without .azurecr.io.
  registry: example

stages:
  - stage: check
    jobs:
      - job: check
        condition: ne(variables['Build.Reason'], 'Schedule')
        pool:
          vmImage: ubuntu-24.04
        timeoutInMinutes: '60'
        steps:
          - checkout: self
            # The previous release is built from the history.
            fetchDepth: '0'
          - task: Cache@2
            inputs:
              key: 'cargo | "$(Agent.OS)" | Cargo.lock | .ci/* | tests/**/*.txt | tests/*/package-lock.json'
              restoreKeys: 'cargo | "$(Agent.OS)"'
              path: $(Pipeline.Workspace)/shoal-ci
          # Tests run pods in bubblewrap, which needs user namespaces; Ubuntu 24.04 restricts them.
          - bash: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
            displayName: Allow user namespaces
          - bash: bash .ci/run
            displayName: Everything that a change has to pass
            env:
              SHOAL_CI_CACHE: $(Pipeline.Workspace)/shoal-ci

      - job: nightly
        condition: eq(variables['Build.Reason'], 'Schedule')
        pool:
          vmImage: ubuntu-24.04
        timeoutInMinutes: '150'
        steps:
          - checkout: self
            # The previous release is built from the history.
            fetchDepth: '0'
          # Tests run pods in bubblewrap, which needs user namespaces; Ubuntu 24.04 restricts them.
          - bash: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
            displayName: Allow user namespaces
          - bash: bash .ci/run all
            displayName: Also what takes long

  - stage: release
    dependsOn: check
    condition: and(succeeded(), startsWith(variables['Build.SourceBranch'], 'refs/tags/v'))
    jobs:
      - job: build
        pool:
          vmImage: ubuntu-24.04
        timeoutInMinutes: '120'
        steps:
          - checkout: self
          # The container's C library is the oldest that the programs have to run with. The image gets its libraries, so they are brought up
          # to date; the steps of a container job could not do that, because they do not run as root.
          - bash: |
              docker run --rm --volume "$(Build.SourcesDirectory):/src" --volume "$(Build.ArtifactStagingDirectory):/release" --workdir /src \
                rust:1.100-bookworm bash -euc '
                  apt-get update -qq
                  apt-get install -qq --no-install-recommends binutils ca-certificates libc6 libgcc-s1 openssl python3
                  rustup component add llvm-tools
                  git config --global --add safe.directory /src
                  deploy/release.sh /release'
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
