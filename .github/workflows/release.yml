# A tag such as v0.2.0 is tested, and its packages and images are attached to a draft release.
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
      command: .ci/run
      minutes: 90
  nightly:
    uses: ./.github/workflows/nightly.yml
  package:
    needs: [test, nightly]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Build with the toolchain that was tested
        run: >-
          docker run --rm --user "$(id -u)" --volume "$PWD:/source" --workdir /source
          rust:1.95-bookworm tuning/release.sh target/packages
      - name: Check that the tag names the packaged version
        run: ls "target/packages/corestone-${GITHUB_REF_NAME#v}"-linux-*.tar.gz
      - name: Build the images, and save them with their tags
        shell: bash
        run: |
          names=$(tuning/container/build.sh --build-arg RUST_VERSION=1.95)
          docker run --rm --pull never corestone/etcd:latest etcdctl version
          docker run --rm --pull never corestone/etcd:latest etcdutl version
          file="corestone-${GITHUB_REF_NAME#v}-images-$(uname -m).tar.gz"
          cd target/packages
          xargs docker save <<<"$names" | gzip -n >"$file"
          sha256sum "$file" >>SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." target/packages/*
        env:
          GH_TOKEN: ${{ github.token }}
