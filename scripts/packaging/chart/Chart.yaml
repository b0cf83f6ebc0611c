apiVersion: v2
name: cfgserver
description: Highly available Redis or Valkey, with cfgserver in place of Sentinel
type: application
version: 0.9.0
appVersion: 0.9.0
keywords: [redis, valkey, sentinel, failover]
