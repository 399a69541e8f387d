apiVersion: v2
name: dynkv
description: A cluster of dynkv, an always writable, masterless key-value store
type: application
version: 0.2.0
appVersion: 0.2.0
# For the pause before a pod stops.
kubeVersion: ">=1.30.0-0"
