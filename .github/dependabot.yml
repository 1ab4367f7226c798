# Proposes updates every month. The packages carry their own Node.js, so no distribution updates it.
version: 2
updates:
  - package-ecosystem: npm
    directory: /
    schedule:
      interval: monthly
    groups:
      # These must agree on one version of @libp2p/interface.
      libp2p:
        patterns: ['libp2p', '@libp2p/*', '@multiformats/*']
      others:
        update-types: [minor, patch]
    ignore:
      # Each follows the major version that Fastify, gRPC or the bundled Node.js has.
      - dependency-name: '@fastify/*-compiler'
        update-types: ['version-update:semver-major']
      - dependency-name: protobufjs
        update-types: ['version-update:semver-major']
      - dependency-name: '@types/node'
        update-types: ['version-update:semver-major']
  - package-ecosystem: cargo
    directory: /native
    schedule:
      interval: monthly
    groups:
      crates:
        update-types: [minor, patch]
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
