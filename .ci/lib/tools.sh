# shellcheck shell=bash
# Installs the linters and the tools of the tests into target/ci, and probes for other prerequisites.

# Packages of conda-forge, each with a program of its name. Other versions have other lints.
PINNED_TOOLS=(cargo-nextest=0.9.132 cargo-deny=0.19.0 shellcheck=0.11.0 actionlint=1.7.12)

# shellcheck disable=SC2034 # .ci/arm, which also sources this file, does not use it.
HOSTS_NEED="root, namespaces, overlay mounts, dpkg, iproute2, nftables and curl"
ARM_NEEDS="Linux on x86-64 with the packages gcc-aarch64-linux-gnu, libc6-dev-arm64-cross and qemu-user"

prometheus=$PWD/target/ci/prometheus
tools=$PWD/target/ci/tools
PATH=$tools/bin:$PATH:$prometheus/usr/bin

toolchain() {
    { cargo fmt --version || rustup component add rustfmt; } &&
        { cargo clippy --version || rustup component add clippy; } &&
        cargo --version
}

# from_conda PACKAGE=VERSION PROGRAM...: only these programs join the PATH, and not those of the dependencies.
from_conda() {
    local program prefix=$tools/${1/=/-}
    if ! hash micromamba 2>/dev/null; then
        echo "the checks need ${1/=/ }; install it, or install micromamba, with which .ci/run gets it"
        return 1
    fi

    if [ ! -x "$prefix/bin/$2" ]; then
        rm -rf "$prefix"
        micromamba create --quiet --yes --prefix "$prefix" --override-channels -c conda-forge "$1" || return
    fi
    mkdir -p "$tools/bin"
    for program in "${@:2}"; do
        ln -sf "$prefix/bin/$program" "$tools/bin"
    done
}

# install_without_conda NAME VERSION: accepts any version on the PATH. Compiling the cargo tools takes many minutes.
install_without_conda() {
    ! hash "$1" 2>/dev/null || return 0
    case $1 in
    cargo-*) cargo install --locked --root "$tools" "$1@$2" ;;
    actionlint) GOBIN=$tools/bin go install "github.com/rhysd/actionlint/cmd/actionlint@v$2" ;;
    *) install_debian_packages "$1" ;;
    esac
}

# No linter is ever skipped, so this fails if one cannot be installed.
install_tools() {
    local tool
    toolchain || return
    has_python || from_conda python=3.14 python3 || return
    has_node || from_conda nodejs=26 node npm || return
    hash go 2>/dev/null || from_conda go-nocgo=1.27 go gofmt || return

    for tool in "${PINNED_TOOLS[@]}"; do
        if hash micromamba 2>/dev/null; then
            from_conda "$tool" "${tool%=*}" || return
        else
            install_without_conda "${tool%=*}" "${tool#*=}" || return
        fi
    done
}

require_tools() {
    step "tools" install_tools
    require_success
}

has_node() {
    hash npm 2>/dev/null && node -e 'process.exit(Number(parseInt(process.versions.node) < 26))'
}

has_java() {
    hash javac mvn 2>/dev/null
}

can_install_debian_packages() {
    [ "$(id -u)" = 0 ] && grep -qsxE 'ID=(debian|ubuntu)' /etc/os-release
}

install_debian_packages() {
    if ! can_install_debian_packages; then
        echo "install $*; .ci/run does that only as root on Debian or Ubuntu"
        return 1
    fi
    apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends "$@" >/dev/null
}

# Prometheus is only unpacked, because installing it would start a service. Debian 13 has promtool in its own package.
install_prometheus() {
    local package packages=(prometheus)
    apt-get update -qq || return
    [ -z "$(apt-cache search --names-only '^promtool$')" ] || packages+=(promtool)
    mkdir -p "$prometheus"
    (cd "$scratch" && apt-get download -qq "${packages[@]}") || return
    for package in "$scratch"/*.deb; do
        dpkg-deb --extract "$package" "$prometheus" || return
    done
}

# Tries the commands of tests/cluster/small_disk.rs.
can_mount() {
    local mount=(--mount --propagation private -- mount -t tmpfs probe "$scratch")
    command -v nsenter && { unshare "${mount[@]}" || unshare --user --map-root-user "${mount[@]}"; }
} >/dev/null 2>&1

# The hosts of tests/python/support/hosts.py need root, overlay mounts and a few Debian programs, which are installed if
# they are missing.
can_make_hosts() {
    [ "$(id -u)" = 0 ] && command -v dpkg-deb && grep -qw overlay /proc/filesystems &&
        unshare --net --mount --pid --fork true && { hash ip nft curl || install_debian_packages iproute2 nftables curl; }
} >/dev/null 2>&1

# Tries the namespace of tests/python/cql_one_address.py.
can_make_network() {
    local user=()
    [ "$(id -u)" = 0 ] || user=(--map-root-user)
    { hash ip || install_debian_packages iproute2; } && unshare --net "${user[@]}" ip link set lo up
} >/dev/null 2>&1

# The cross compiler and the emulator of .ci/arm, which are installed if they are missing.
can_emulate_arm() {
    [ "$(uname -sm)" = "Linux x86_64" ] || return
    { hash aarch64-linux-gnu-gcc qemu-aarch64 && [ -e /usr/aarch64-linux-gnu/lib/libc.so ]; } ||
        install_debian_packages gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
} >/dev/null 2>&1
