apiVersion: v2
name: trefoil
description: A Trefoil cluster with one StatefulSet in each availability zone. See docs/helm.md.
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.31.0-0"
