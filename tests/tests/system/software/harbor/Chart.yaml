apiVersion: v2
name: harbor
description: An operator that keeps harbors, with its definition, its webhook and its hooks.
type: application
version: 1.0.0
appVersion: "1"
