# Makes a release of each tag that passes `tests/run all`: the files on its page, and the image and the chart among the
# packages of the repository. All of them get provenance attestations.
# If the variable IMAGE of the repository names a place such as registry.example.com/team/redis-hive, the image goes there
# too. The secrets IMAGE_USER and IMAGE_PASSWORD log in.
# The manual of the release goes to the branch gh-pages, from which GitHub Pages can serve it.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  all:
    uses: ./.github/workflows/tests.yaml
    with:
      tier: all
  release:
    needs: all
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: write
      packages: write
      # To sign and store the attestations.
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Make the files
        run: deploy/release/run "$GITHUB_REF_NAME"
      # This comes first, so that a repository that cannot have attestations publishes nothing.
      - name: Attest the files
        uses: actions/attest-build-provenance@e8998f949152b193b063cb0ec769d69d929409be # v2.4.0
        with:
          subject-path: target/release-files/*
      - name: Push the image and the chart
        env:
          REGISTRY_USER: ${{ github.actor }}
          REGISTRY_PASSWORD: ${{ github.token }}
        run: deploy/release/publish target/release-files target/release-digests
      - name: Attest the image and the charts
        uses: actions/attest-build-provenance@e8998f949152b193b063cb0ec769d69d929409be # v2.4.0
        with:
          subject-checksums: target/release-digests
      - name: Push the image to a second registry
        if: vars.IMAGE != ''
        env:
          IMAGE: ${{ vars.IMAGE }}
          NAME: ${{ secrets.IMAGE_USER }}
          PASSWORD: ${{ secrets.IMAGE_PASSWORD }}
        run: |
          version=${GITHUB_REF_NAME#v}
          printf %s "$PASSWORD" | skopeo login "${IMAGE%%/*}" --username "$NAME" --password-stdin
          skopeo copy --all "oci-archive:target/release-files/redis-hive-$version-image.tar" "docker://$IMAGE:$version"
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file target/release-files/NOTES.md target/release-files/*
  site:
    needs: release
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          persist-credentials: false
      - name: Install the mdBook of the tests
        run: |
          "$CONDA/bin/conda" create --yes --quiet --prefix "$RUNNER_TEMP/mdbook" --override-channels --channel conda-forge \
            "$(grep -oE 'mdbook=[0-9.]+' tests/tools)"
      - name: Build the site
        run: MDBOOK=$RUNNER_TEMP/mdbook/bin/mdbook deploy/site/build.py "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME"
      - name: Publish the site
        working-directory: target/site
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          git init --quiet --initial-branch gh-pages
          git add --all
          git -c user.name=github-actions -c user.email=github-actions@users.noreply.github.com commit --quiet -m "Manual of $GITHUB_REF_NAME"
          git -c credential.helper='!gh auth git-credential' push --force "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" gh-pages
