# shellcheck shell=bash
# Installs the programs that the steps need, unless they are in PATH.

# Debian puts nats-server and rabbitmq-server there.
export PATH=$PATH:/usr/sbin

AS_ROOT=()
[[ $EUID -eq 0 ]] || AS_ROOT=(sudo --non-interactive)

# Usage: debian_programs PROGRAM[=PACKAGE[,PACKAGE]]...
debian_programs() {
  local entry packages=() more
  for entry in "$@"; do
    if command -v "${entry%%=*}" >/dev/null; then continue; fi
    IFS=, read -ra more <<<"${entry#*=}"
    packages+=("${more[@]}")
  done
  [[ ${#packages[@]} -gt 0 ]] || return 0

  if ! command -v apt-get >/dev/null || ! "${AS_ROOT[@]}" true; then
    echo "missing: ${packages[*]}. Install them with your package manager, or run this on Debian as root or with sudo." >&2
    exit 1
  fi
  # The tests start their own servers. The policy keeps the packages from starting theirs.
  # shellcheck disable=SC2016 # The inner shell expands the variables.
  "${AS_ROOT[@]}" bash -ec '
    policy=/usr/sbin/policy-rc.d
    if [[ ! -e $policy ]]; then
      trap "rm $policy" EXIT
      printf "#!/bin/sh\nexit 101\n" >$policy
      chmod +x $policy
    fi
    apt-get update -q
    DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@"' install "${packages[@]}"
}

# Usage: conda_programs FOLDER "PROGRAM..." PACKAGE...
# Adds FOLDER to PATH, and installs the packages there if a program is missing. Without micromamba, it reports a skip and
# returns 1.
conda_programs() {
  local program
  export PATH=$PATH:$1/bin
  for program in $2; do
    if command -v "$program" >/dev/null; then continue; fi
    if ! command -v micromamba >/dev/null; then
      skip "$program: it is missing, and so is micromamba, which would install it"
      return 1
    fi
    micromamba create --quiet --yes --prefix "$1" --override-channels --channel conda-forge "${@:3}" || exit 1
  done
}

deploy_programs() {
  python_linters
  conda_programs "${FLOTA_DEPLOY_TOOLS:-$CARGO_TARGET_DIR/deploy-tools}" \
    "etcd kube-apiserver kube-controller-manager kubectl helm docker-compose" \
    etcd kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4 docker-compose
}

# Debian's Node and Python are too old, so these scripts install neither.
require_node() {
  node --eval 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)' || { echo "install Node 26 or later" >&2; exit 1; }
}

require_python() {
  python3 -c 'import sys; sys.exit(sys.version_info < (3, 15))' || { echo "install Python 3.15 or later as python3" >&2; exit 1; }
}

# Puts the pinned ruff and mypy first in PATH, without the Python of their environment.
python_linters() {
  local folder=$CARGO_TARGET_DIR/venv-lint
  python_venv "$folder" lint
  [[ -d $folder/linters ]] || { mkdir "$folder/linters" && ln -s "$folder"/bin/{ruff,mypy} "$folder/linters"; }
  export PATH=$folder/linters:$PATH
}

# Usage: python_venv FOLDER GROUP
# Creates a virtual environment with a dependency group of the Python package.
python_venv() {
  local project=bindings/python/pyproject.toml
  require_python
  # The copy of pyproject.toml is written last, so it marks a complete folder.
  if cmp --silent "$project" "$1/pyproject.toml"; then return 0; fi
  python3 -m venv --clear "$1" || exit 1
  "$1/bin/pip" install --quiet --disable-pip-version-check --group "$project:$2" || exit 1
  cp "$project" "$1"
}

broadcast_programs() {
  kafka_programs
  debian_programs redis-server nats-server rabbitmq-server
}

kafka_programs() {
  kafka_build_programs
  maven_jars broadcast/tests/servers/pom.xml "$CARGO_TARGET_DIR/kafka"
}

# Debian keeps the server's programs out of PATH.
postgres_programs() {
  local pattern='/usr/lib/postgresql/*/bin/initdb'
  if command -v initdb >/dev/null; then return 0; fi
  compgen -G "$pattern" >/dev/null || debian_programs initdb=postgresql
  PATH=$PATH:$(dirname "$(compgen -G "$pattern" | sort -V | tail -n 1)")
}

# librdkafka is compiled from its C source. libssl-dev has no program, so its package name stands in for one.
kafka_build_programs() {
  debian_programs cc=build-essential make pkg-config
  pkg-config --exists openssl || debian_programs libssl-dev
}

# Usage: maven_jars POM FOLDER
# Installs Java, and replaces the jars in FOLDER with the runtime dependencies of POM, for `java -cp 'FOLDER/*'`.
maven_jars() {
  debian_programs java=default-jre-headless mvn=maven
  # The copy of POM is written last, so it marks a complete folder.
  if cmp --silent "$1" "$2/pom.xml"; then return 0; fi
  rm -f "$2"/*.jar "$2/pom.xml"
  mvn --batch-mode --quiet --file "$1" org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies \
    -DincludeScope=runtime -Dmdep.prependGroupId -DoutputDirectory="$(realpath -m "$2")" || exit 1
  cp "$1" "$2/pom.xml"
}

# Usage: cargo_program NAME ARGUMENT...
cargo_program() {
  # Optimising a tool takes longer than it saves in one run. Nothing in its target folder is needed again.
  command -v "$1" >/dev/null || env -u CARGO_TARGET_DIR CARGO_PROFILE_RELEASE_OPT_LEVEL=0 nice -n 10 cargo install --locked "$@"
}

# Usage: conda_rust VERSION
# Puts conda-forge's Rust first in PATH, for machines on which rustup cannot install a toolchain or its components.
conda_rust() {
  local folder=$CARGO_TARGET_DIR/rust-$1
  [[ -x $folder/bin/cargo ]] || micromamba create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge "rust=$1"
  export PATH=$folder/bin:$PATH
}

nightly_toolchain() {
  cargo +nightly --version >/dev/null 2>&1 || rustup toolchain install nightly --profile minimal
}
