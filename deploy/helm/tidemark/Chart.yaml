apiVersion: v2
name: tidemark
description: A replicated commit log that speaks the Kafka protocol
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.27.0-0"
keywords: [kafka, streaming, log]
