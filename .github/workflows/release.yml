name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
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
      - name: The tag names the version
        run: grep -x "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v2
      - name: Fetch crictl, which neither Debian nor conda-forge has
        run: |
          version=v1.36.0
          url=https://github.com/kubernetes-sigs/cri-tools/releases/download/$version/crictl-$version-linux-$(dpkg --print-architecture).tar.gz
          cd /opt
          curl --fail --silent --show-error --location --output crictl.tar.gz "$url" --output crictl.sha256 "$url.sha256"
          echo "$(cut -c 1-64 crictl.sha256)  crictl.tar.gz" | sha256sum --check
          tar --extract --no-same-owner --file crictl.tar.gz crictl
      # The profile is left beside the packages, so it is published and signed with them.
      - run: git config --global --add safe.directory "$PWD" && CRICTL=/opt/crictl make kubectl package PGO=yes
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: dist/xebec[-_]*

  gate:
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
      - run: sudo --preserve-env=HOME,PATH,CI env "PATH=$PATH" "XEBEC_TEST_DATA=$HOME/test-data" XEBEC_REQUIRE_TEST_DATA=1 .ci/run

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories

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
      - run: sudo --preserve-env=HOME,PATH,CI env "PATH=$PATH" "XEBEC_PACKAGES=$PWD/dist" make test-long PARTS=platforms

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
      - name: Unpack both binaries
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          read -r last commit < <(sed -n 's/^## \(.*\) (commit \(.*\))$/\1 \2/p' CHANGELOG.md)
          mkdir released new
          published=$(gh release list --json tagName --jq '.[].tagName')
          if grep -qxF "v$last" <<<"$published"; then
            gh release download "v$last" --pattern "xebec-$last-x86_64.tar.gz" --dir dist
            tar --extract --strip-components 1 --directory released --file "dist/xebec-$last-x86_64.tar.gz"
            tar --extract --strip-components 1 --directory new --file "dist/xebec-${GITHUB_REF_NAME#v}-x86_64.tar.gz"
          else
            mkdir "$RUNNER_TEMP/last"
            git archive "$commit" | tar --extract --directory "$RUNNER_TEMP/last"
            build() { # build SOURCES NAME
              sudo --preserve-env=HOME,PATH,CI env "PATH=$PATH" make -C "$1" build "CARGO_TARGET_DIR=$RUNNER_TEMP/target-$2"
              install -D "$RUNNER_TEMP/target-$2/release/xebec" "$2/bin/xebec"
            }
            build "$RUNNER_TEMP/last" released
            # The packaged binary is profile-guided, which would hide a regression against a build without a profile.
            build . new
          fi
      - run: sudo apt-get update && sudo apt-get install --yes valgrind
      - run: sudo --preserve-env=HOME,PATH,CI env "PATH=$PATH" COSTS=${{ matrix.cost }} make check-costs RELEASED=released/bin/xebec NEW=new/bin/xebec

  reference:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - uses: ./.github/actions/test-data
      - name: Fetch the published programs for the reference cluster
        run: |
          command -v skopeo || { sudo apt-get update && sudo apt-get install --yes skopeo; }
          scripts/fetch-reference-programs.sh ~/reference-programs
      - run: sudo --preserve-env=HOME,PATH,CI env "PATH=$PATH" "XEBEC_TEST_DATA=$HOME/test-data" XEBEC_REQUIRE_TEST_DATA=1 "REFERENCE_PROGRAMS=$HOME/reference-programs" make test-long PARTS=reference

  publish:
    needs: [gate, advisories, test-packages, costs, reference]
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
          podman manifest push --all --digestfile digest release "docker://$image:${GITHUB_REF_NAME#v}"
          cosign sign --yes --recursive "$image@$(cat digest)"
          sed -i "s,localhost/xebec:,$image:," dist/xebec-compose.yaml
      - name: Add the installer, and sign the checksums of all files
        run: |
          url=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME
          sed "s,@RELEASE_URL@,$url," packaging/install.sh >dist/install.sh
          cd dist && sha256sum xebec[-_]* install.sh >SHA256SUMS
          cosign sign-blob --yes --bundle SHA256SUMS.bundle SHA256SUMS
      - name: Publish, with this version's part of the changelog
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## /{ on = index($2, version) == 1; next } on' CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md dist/*
