apiVersion: v2
name: blockhouse-csi
description: Blockhouse volumes for Kubernetes (beta)
type: application
version: 0.1.0
# The sidecars use version v1 of the VolumeAttributesClass API.
kubeVersion: ">=1.34.0-0"
