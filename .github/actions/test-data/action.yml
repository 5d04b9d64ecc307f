name: Provide the outside data
description: Kubernetes' golden files, operators' CRDs and the last release in ~/test-data. The checkout needs the whole history.
runs:
  using: composite
  steps:
    - id: release
      shell: bash
      run: . scripts/tools.sh && echo "commit=$(last_release)" >>"$GITHUB_OUTPUT"
    - id: cache
      uses: actions/cache@v4
      with:
        path: ~/test-data/released
        key: released-${{ runner.arch }}-${{ steps.release.outputs.commit }}
    - if: steps.cache.outputs.cache-hit != 'true'
      shell: bash
      run: |
        # An older release may need packages that this version does not.
        git archive --prefix released/ "${{ steps.release.outputs.commit }}" | tar --extract --directory "$RUNNER_TEMP"
        sudo --preserve-env=HOME,PATH env "PATH=$PATH" "$RUNNER_TEMP/released/scripts/setup.sh"
        XEBEC_TEST_DATA=~/test-data scripts/build-last-release.sh
    - shell: bash
      run: XEBEC_TEST_DATA=~/test-data scripts/fetch-test-data.sh
