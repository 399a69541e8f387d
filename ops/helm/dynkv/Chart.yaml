apiVersion: v2
name: dynkv
description: A cluster of dynkv, an always writable, masterless key-value store
type: application
version: 0.1.8
appVersion: 0.1.8
# For the pause before a pod stops.
kubeVersion: ">=1.30.0-0"
