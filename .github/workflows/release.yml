name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  TAG: ${{ github.ref_name }}

# Each job runs steps of `make release`. Only what needs GitHub is written here.
jobs:
  # A wrong tag or an empty changelog fails here, before the long jobs start.
  notes:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v4
      - run: make release STEPS=notes

  package:
    needs: notes
    strategy:
      matrix:
        include:
          - { arch: x86_64, runner: ubuntu-24.04 }
          - { arch: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    # Debian 12: the bundle is for the distribution that builds it.
    container: rust:1-bookworm
    # Two optimised builds, and the training between them.
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      # The profile is left beside the packages, so it is published and signed with them.
      - run: git config --global --add safe.directory "$PWD" && make release STEPS=package
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: |
            dist/xebec[-_]*
            dist/*.commit

  gate:
    needs: notes
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - uses: ./.github/actions/test-data
      - run: sudo --preserve-env=HOME,PATH,CI env "PATH=$PATH" "XEBEC_TEST_DATA=$HOME/test-data" make release STEPS=gate

  # The step `long`, with a job for each part.
  long:
    needs: notes
    uses: ./.github/workflows/ci.yml

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: make release STEPS=advisories

  # Runs nodes from the very files that are published.
  test-packages:
    needs: package
    strategy:
      matrix:
        include:
          - { arch: x86_64, runner: ubuntu-24.04 }
          - { arch: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/prepare
      - uses: actions/download-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: dist
      - run: sudo --preserve-env=HOME,PATH,CI env "PATH=$PATH" make release STEPS=platforms

  # Compares the binary that is published with the one that the last release published. If it published none, both versions are built here.
  costs:
    needs: package
    strategy:
      fail-fast: false
      matrix:
        cost: [written, instructions]
    runs-on: ubuntu-24.04
    # Long enough to build both versions, if the last release published no binary.
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - uses: actions/download-artifact@v4
        with:
          name: x86_64
          path: dist
      - name: Download the last release's archive, if it was published
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          read -r last < <(sed -n 's/^## \(.*\) (commit .*)$/\1/p' CHANGELOG.md)
          published=$(gh release list --json tagName --jq '.[].tagName')
          if grep -qxF "v$last" <<<"$published"; then
            gh release download "v$last" --pattern "xebec-$last-x86_64.tar.gz" --dir "$RUNNER_TEMP"
            echo "RELEASED_ARCHIVE=$RUNNER_TEMP/xebec-$last-x86_64.tar.gz" >>"$GITHUB_ENV"
          fi
      - run: sudo --preserve-env=HOME,PATH,CI,RELEASED_ARCHIVE env "PATH=$PATH" COSTS=${{ matrix.cost }} make release STEPS=costs

  reference:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - uses: ./.github/actions/test-data
      - uses: actions/download-artifact@v4
        with:
          name: x86_64
          path: dist
      - run: sudo --preserve-env=HOME,PATH,CI env "PATH=$PATH" "XEBEC_TEST_DATA=$HOME/test-data" make release STEPS=reference

  publish:
    needs: [gate, long, advisories, test-packages, costs, reference]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
      # cosign signs with the workflow's identity, so there is no key to keep.
      id-token: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - uses: sigstore/cosign-installer@v3
      - name: Push and sign one image for both architectures
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          # podman and cosign both read Docker's credentials.
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          podman manifest create release
          for archive in "$PWD"/dist/xebec-image-*.tar; do podman manifest add release "oci-archive:$archive"; done
          podman manifest push --all --digestfile "$RUNNER_TEMP/digest" release "docker://$image:${TAG#v}"
          cosign sign --yes --recursive "$image@$(cat "$RUNNER_TEMP/digest")"
          sed -i "s,localhost/xebec:,$image:," dist/xebec-compose.yaml
      - run: make release STEPS="notes checksums" "RELEASE_URL=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$TAG"
      - name: Sign the checksums, and publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          cd dist
          cosign sign-blob --yes --bundle SHA256SUMS.bundle SHA256SUMS
          gh release create "$TAG" --verify-tag --notes-file notes.md xebec[-_]* install.sh SHA256SUMS SHA256SUMS.bundle
