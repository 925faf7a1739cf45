name: Set up the runner
description: Provides Rust and micromamba. The scripts in .ci install the other programs.
runs:
  using: composite
  steps:
    - run: rustup toolchain install stable --profile minimal --component clippy,rustfmt
      shell: bash
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    # Some tests run the command in namespaces of their own, which Ubuntu denies to ordinary users.
    - run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      shell: bash
