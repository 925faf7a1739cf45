apiVersion: v2
name: flota
description: A fleet of Redis or Valkey brokers for Flota that scales out and in
type: application
version: 0.1.2
appVersion: "0.1.2"
kubeVersion: ">=1.27.0-0"
keywords: [redis, valkey, message-queue]
