# Add to .gitlab-ci.yml. Set FEATUREOPS_SERVER and a masked FEATUREOPS_TOKEN as CI/CD variables.
# The job's image needs the featureops binary. A scan is ignored after 30 days, so also add a weekly pipeline schedule.
flag-references:
  resource_group: flag-references
  rules:
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
  script:
    - featureops stale scan . --upload --repository "$CI_PROJECT_PATH_SLUG"
