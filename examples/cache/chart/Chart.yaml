apiVersion: v2
name: cache
description: Redis with replicas, without root
version: 1.0.0
