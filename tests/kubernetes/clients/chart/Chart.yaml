apiVersion: v2
name: sites
description: Installs the operator in ../go/operator from the path in the value `program`.
version: 1.0.0
