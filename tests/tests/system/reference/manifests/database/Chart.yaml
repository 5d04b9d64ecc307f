apiVersion: v2
name: postgresql
description: PostgreSQL on a local volume. The values are `address`, `node` and `revision`.
version: 1.0.0
