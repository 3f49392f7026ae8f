# For a tag such as v0.1.0: test the wheel, and draft a GitHub release with it. See CONTRIBUTING.md.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: ./.github/actions/setup
      - run: make dist
      - name: Check the tag against the wheel and the changelog
        run: |
          version=${GITHUB_REF_NAME#v}
          test -f "dist/valkey_pulumi-$version-py3-none-any.whl" || { echo "::error::The package's version is not $version"; exit 1; }
          awk -v version="$version" '/^## / {inside = $2 == version; next} inside' CHANGELOG.md |
            sed "s|](docs/|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/|g" > notes.md
          test -s notes.md || { echo "::error::CHANGELOG.md has no section for $version"; exit 1; }
          cd dist && sha256sum valkey_pulumi-* > SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: |
            dist
            notes.md
      - name: Deploy the application example from a wheel
        run: |
          sudo --preserve-env env "PATH=$PATH" make local-cluster
          sudo --preserve-env env "PATH=$PATH" .venv/bin/python -m pytest --timeout=900 tests/e2e/deployment/test_wheel.py

  # A separate job, so that no dependency runs with the permission to write.
  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with: {name: release}
      - run: gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --title "${GITHUB_REF_NAME#v}" --notes-file notes.md
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
