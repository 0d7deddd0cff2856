# Add to .gitlab-ci.yml. Set these CI/CD variables: FEATUREOPS_IMAGE, an image with the featureops binary; FEATUREOPS_SERVER;
# and a masked FEATUREOPS_TOKEN with the role scan. A scan is ignored after 30 days, so also add a weekly pipeline schedule.
flag-references:
  image:
    name: $FEATUREOPS_IMAGE
    # GitLab passes a shell to the entrypoint, which in featureops's own image is the binary.
    entrypoint: [""]
  resource_group: flag-references
  rules:
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
  script:
    - featureops stale scan . --upload --repository "$CI_PROJECT_PATH_SLUG"
