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
      minutes: 150
  # The draft does not wait for these. A tag follows a pass of every stage, and the chart's harness
  # has not run with cgroups of version 2, which these hosts have. Read the results before you publish.
  nightly:
    uses: ./.github/workflows/nightly.yml
  package:
    needs: test
    strategy:
      matrix:
        host: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.host }}
    timeout-minutes: 180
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
      - name: Use the packaged program
        run: |
          sudo apt-get update && sudo apt-get install -y etcd-client ./target/packages/*.deb
          sudo unshare --net sh -c 'ip link set lo up && tests/package/installed.sh /usr/bin/corestone'
      - name: Build the images, and save them with their tags
        shell: bash
        run: |
          names=$(tuning/container/build.sh --build-arg RUST_VERSION=1.95)
          docker run --rm --pull never corestone/etcd:latest etcdctl version
          docker run --rm --pull never corestone/etcd:latest etcdutl version
          file="corestone-${GITHUB_REF_NAME#v}-images-$(uname -m).tar.gz"
          cd target/packages
          xargs docker save <<<"$names" | gzip -n >"$file"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.host }}
          path: target/packages/corestone*
          if-no-files-found: error
  draft:
    needs: package
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: sha256sum corestone* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." corestone* SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
