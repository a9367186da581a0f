name: run
description: Runs .ci/run as root, which containers and disks need, and keeps the logs of a failure.
inputs:
  arguments:
    description: The arguments of .ci/run.
    required: true
runs:
  using: composite
  steps:
    - uses: ./.github/actions/setup
      with:
        cache: ${{ inputs.arguments }}
    - name: Install micromamba
      shell: bash
      run: |
        "$CONDA/bin/conda" create --yes --quiet --prefix "$RUNNER_TEMP/tools" --override-channels --channel conda-forge micromamba
        sudo ln -s "$RUNNER_TEMP/tools/bin/micromamba" /usr/local/bin
    - name: Run the tests
      shell: bash
      env:
        ARGUMENTS: ${{ inputs.arguments }}
      run: |
        read -ra arguments <<<"$ARGUMENTS"
        # sudo forbids core files, and one test needs them.
        sudo --preserve-env=HIVE_CLIENTS_NEWEST env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" "CARGO_HOME=$HOME/.cargo" \
          prlimit --core=0:unlimited .ci/run "${arguments[@]}"
    - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
      if: failure()
      with:
        name: ${{ github.job }} ${{ inputs.arguments }}
        path: |
          target/tests
          target/fuzz/artifacts
    # The cache prunes every folder of target/ as if cargo had made it, and would save half of an installed tool.
    - name: Keep only what cargo has compiled
      shell: bash
      run: |
        sudo find target -mindepth 1 -maxdepth 1 ! -name debug ! -name local ! -name image -exec rm -rf {} +
        sudo chown -R "$USER" target "$HOME/.cargo"
