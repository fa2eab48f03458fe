# A tag such as v0.2.0 is tested, packaged, and attached to a draft release.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  test:
    uses: ./.github/workflows/script.yml
    with:
      command: .ci/run && .ci/nightly packages
      minutes: 180
  package:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: tuning/release.sh "$RUNNER_TEMP/packages"
      - name: Check that the tag names the packaged version
        run: ls "$RUNNER_TEMP/packages/corestone-${GITHUB_REF_NAME#v}"-linux-*.tar.gz
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." "$RUNNER_TEMP"/packages/*
        env:
          GH_TOKEN: ${{ github.token }}
