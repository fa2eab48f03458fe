# Runs one of the scripts in .ci as root on Debian 12. The container is privileged, because the tests
# use io_uring and create namespaces, mounts and cgroups.
name: Script
on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      minutes:
        type: number
        required: true
permissions:
  contents: read
jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns=host
      # The tests need a real file system, and loop devices that appear after the start.
      volumes:
        - /tmp:/tmp
        - /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          # The tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          cache: false
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # The compiled dependencies, releases and etcd.
      - uses: actions/cache@v4
        if: inputs.command == '.ci/run'
        with:
          path: |
            ~/.cache/corestone
            ~/.cache/go-build
          key: ci-${{ hashFiles('Cargo.*', '.ci/*.sh', 'tests/releases.txt', '.github/workflows/script.yml') }}
          restore-keys: ci-
      - run: git config --system safe.directory '*' && rustup component add clippy rustfmt
      - run: bash -c "$COMMAND"
        env:
          COMMAND: ${{ inputs.command }}
      - name: Show the nightly report on the run's page
        if: always() && startsWith(inputs.command, '.ci/nightly')
        run: cat target/nightly-report.md >>"$GITHUB_STEP_SUMMARY"
