apiVersion: v2
name: ticketing
description: A distributed lock service with a first-come, first-served queue and fencing tokens
type: application
version: 2.0.0
appVersion: 2.0.0
kubeVersion: ">=1.29.0-0"
