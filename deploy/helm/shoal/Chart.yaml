apiVersion: v2
name: shoal
description: An API gateway whose pods form one cluster with those of other regions.
type: application
version: 0.7.0
appVersion: "0.7.0"
# For the probes' and spread constraints' fields, and for failing a Job by exit code.
kubeVersion: ">=1.27.0-0"
