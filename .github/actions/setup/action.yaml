name: setup
description: Installs Rust, and restores the compiled dependencies.
inputs:
  rust:
    description: The version of Rust. The default is the one that the Dockerfile pins.
  cache:
    description: Jobs with the same value share a cache. Without a value there is none.
runs:
  using: composite
  steps:
    - name: Install Rust
      shell: bash
      env:
        RUST: ${{ inputs.rust }}
      run: |
        version=${RUST:-$(grep -oP 'library/rust:\K[0-9.]+' Dockerfile)}
        rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
        rustup default "$version"
    - uses: Swatinem/rust-cache@9d47c6ad4b02e050fd481d890b2ea34778fd09d6 # v2.7.8
      if: inputs.cache != ''
      with:
        shared-key: ${{ inputs.cache }}
        save-if: ${{ github.ref == 'refs/heads/main' }}
