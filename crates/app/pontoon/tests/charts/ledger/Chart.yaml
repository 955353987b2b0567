apiVersion: v2
name: ledger
description: A database with a claim, and a cache that opts out of backups
version: 1.0.0
