apiVersion: v2
name: shoal-csi
description: The CSI driver for Shoal. The Shoal daemon itself runs on the hosts.
version: 4.0.0
appVersion: 4.0.0
kubeVersion: ">=1.34.0-0"
