name: Set up
description: Completes the Rust image with Node.js and the dependencies, and restores the caches.
inputs:
  cache:
    description: The name under which the build is cached. Empty for a build from scratch.
    default: ''
  micromamba:
    description: Whether to install micromamba, which the long tests and the maintainers' tools need.
    default: 'false'
runs:
  using: composite
  steps:
    - uses: actions/setup-node@v5
      with:
        node-version: 26
        package-manager-cache: false
    - if: inputs.micromamba == 'true'
      uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - if: inputs.cache != ''
      uses: actions/cache@v4
      with:
        path: |
          /usr/local/cargo/registry
          native/target
        key: ${{ inputs.cache }}-${{ runner.arch }}-${{ hashFiles('native/Cargo.lock', 'native/Cargo.toml') }}
    - shell: sh
      run: |
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add clippy rustfmt
        scripts/setup
