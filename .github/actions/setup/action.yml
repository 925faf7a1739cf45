name: Set up the runner
description: Provides Rust, Node, Python, Java and micromamba. The scripts in .ci install the other programs.
runs:
  using: composite
  steps:
    - run: rustup toolchain install stable --profile minimal --component clippy,rustfmt
      shell: bash
    - uses: actions/setup-node@v7
      with:
        node-version: 26
    - uses: actions/setup-python@v7
      with:
        python-version: "3.15"
    - uses: actions/setup-java@v6
      with:
        distribution: temurin
        java-version: 25
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
    # Some tests run the command in namespaces of their own, which Ubuntu denies to ordinary users.
    - run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      shell: bash
