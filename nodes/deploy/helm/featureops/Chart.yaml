apiVersion: v2
name: featureops
description: Feature flags and experiments, replicated over a StatefulSet
type: application
version: 0.1.5
appVersion: 0.1.5
