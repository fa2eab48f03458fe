name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  test:
    uses: ./.github/workflows/script.yml
    with:
      command: .ci/run
      minutes: 150
