#!/bin/sh
# Installs Kontiki from the tarball that `cargo xtask dist` makes.
set -eu

usage() {
    cat <<'END'
usage: install.sh [--prefix DIR] [--sha256 HEX] FILE|URL
       install.sh [--prefix DIR] --uninstall

Installs the program, systemd units, man pages and shell completions from a Kontiki tarball.
A download must match --sha256, or else URL.sha256, which has to come over HTTPS.
A file must match --sha256, or else FILE.sha256 if that exists.

  --prefix DIR   where to install [default: /usr/local]
  --sha256 HEX   the tarball's checksum
  --uninstall    remove what was installed, and all pods; data in /var/lib/kontiki stays
END
}

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

# Fails unless the whole file has arrived. The headers of all responses go to $scratch/headers.
download() { # URL FILE
    if command -v curl >/dev/null; then
        curl --fail --silent --show-error --location --proto-redir =http,https --retry 2 \
            --dump-header "$scratch/headers" --output "$2" "$1"
    elif ! wget --tries=3 --server-response --output-document="$2" "$1" 2>"$scratch/headers"; then
        tail -n 2 "$scratch/headers" >&2
        return 1
    fi
}

# Whoever can change the tarball on its way can change a checksum too. So each step has to be HTTPS,
# or stay on this machine.
download_checksum() { # URL FILE
    authentic='^(https://|http://([^/?#@]*@)?(localhost|127(\.[0-9]+){3}|\[::1\])(:[0-9]+)?/)'
    echo "$1" | grep -qE "$authentic" || fail "without --sha256, this needs $1 over HTTPS"
    # An empty answer must not pass for a tarball that needs no checksum.
    : >"$2"
    download "$1" "$2" 2>"$scratch/errors" ||
        fail "without --sha256, this needs $1: $(tail -n 2 "$scratch/errors" | sort -u)"

    # A location without a scheme keeps that of its request.
    if sed -n 's/^ *location:[[:space:]]*//Ip' "$scratch/headers" | grep -iE '^[a-z]+:' | grep -qviE "$authentic"; then
        fail "without --sha256, this needs $1 over HTTPS, but it is redirected"
    fi
}

prefix=/usr/local
uninstall=
unset checksum
source=
while [ $# -gt 0 ]; do
    case $1 in
    --prefix)
        [ $# -gt 1 ] || fail "--prefix needs a directory"
        prefix=$2
        shift
        ;;
    --prefix=*) prefix=${1#--prefix=} ;;
    --sha256)
        [ $# -gt 1 ] || fail "--sha256 needs a checksum"
        checksum=$2
        shift
        ;;
    --sha256=*) checksum=${1#--sha256=} ;;
    --uninstall) uninstall=yes ;;
    -h | --help)
        usage
        exit
        ;;
    -*) fail "unknown option $1 (see --help)" ;;
    *) source=$1 ;;
    esac
    shift
done

case $prefix in
/*) ;;
"") fail "--prefix needs a directory" ;;
*) fail "--prefix must be an absolute path, not $prefix" ;;
esac
manifest=$prefix/share/kontiki/installed-files
has_systemd() { [ -d /run/systemd/system ] && [ "$(id -u)" = 0 ]; }

if [ -n "$uninstall" ]; then
    [ -f "$manifest" ] || fail "$manifest not found: nothing is installed in $prefix"
    if has_systemd; then
        systemctl disable --now kontiki.service kontiki-server.service kontiki-node-agent.service || true
    fi
    if [ "$(id -u)" = 0 ]; then
        "$prefix/bin/kontiki" reset --keep-data --yes || echo "Pods, links or rules may be left until the next boot." >&2
    fi
    while read -r file; do
        rm -f "$prefix/$file"
    done <"$manifest"
    rm -f "$manifest"
    # `kontiki upgrade` keeps these beside the program.
    rm -rf "$prefix/bin/.kontiki-previous" "$prefix/bin/.kontiki-upgrade"
    rmdir "$prefix/share/kontiki" 2>/dev/null || true
    if has_systemd; then systemctl daemon-reload; fi
    echo "Removed Kontiki from $prefix. Data in /var/lib/kontiki was kept."
    exit
fi

[ -n "$source" ] || {
    usage >&2
    exit 2
}
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
trap 'exit 1' HUP INT TERM

listed=$source.sha256
if [ -n "${checksum+given}" ]; then
    listed=--sha256
    echo "$checksum" >"$scratch/expected"
fi
case $source in
http://* | https://*)
    command -v curl >/dev/null || command -v wget >/dev/null || fail "needs curl or wget to download $source"
    [ -f "$scratch/expected" ] || download_checksum "$listed" "$scratch/expected"
    echo "Downloading $source"
    download "$source" "$scratch/kontiki.tar.gz" || fail "cannot download $source"
    ;;
*)
    [ -f "$source" ] || fail "$source not found"
    cp "$source" "$scratch/kontiki.tar.gz"
    # `kontiki upgrade` passes a file that it has verified, without a checksum.
    if [ ! -f "$scratch/expected" ] && [ -f "$listed" ]; then cp "$listed" "$scratch/expected"; fi
    ;;
esac
if [ -f "$scratch/expected" ]; then
    # Without NULs, UTF-16 reads like ASCII. The file may list all packages of a release.
    expected=$(tr -d '\000' <"$scratch/expected" | LC_ALL=C grep -aoiE '[0-9a-f]{64}' | tr A-F a-f)
    [ -n "$expected" ] || fail "$listed holds no SHA-256 checksum"
    actual=$(sha256sum <"$scratch/kontiki.tar.gz" | cut -d ' ' -f 1)
    echo "$expected" | grep -qxF "$actual" || fail "checksum mismatch: $source is damaged or incomplete"
else
    echo "install.sh: warning: there is no checksum $source.sha256, so the tarball is not verified" >&2
fi

mkdir "$scratch/tree"
tar -xzf "$scratch/kontiki.tar.gz" -C "$scratch/tree" --strip-components=1 || fail "$source is not a Kontiki tarball"
[ -f "$scratch/tree/bin/kontiki" ] || fail "$source is not a Kontiki tarball: it has no bin/kontiki"

# The program is tried where it will run, because the temporary directory may be mounted noexec.
trial=$prefix/bin/kontiki.new
mkdir -p "$prefix/bin"
cp -p "$scratch/tree/bin/kontiki" "$trial"
if ! "$trial" --version >/dev/null; then
    rm -f "$trial"
    fail "the program in $source does not run on this machine, or $prefix is mounted noexec"
fi

cd "$scratch/tree"
# The units start the program from where it is installed.
sed -i "s|/usr/bin/kontiki|$prefix/bin/kontiki|" lib/systemd/system/*.service
# Older tarballs have no AppArmor profile.
find share -name apparmor-profile -exec sed -i "s|/usr/bin/kontiki|$prefix/bin/kontiki|" {} +
mkdir -p "$prefix/share/kontiki"
find bin lib share -type f >"$manifest"
while read -r file; do
    mkdir -p "$prefix/$(dirname "$file")"
    # A running program's file cannot be overwritten, but it can be replaced.
    cp -p "$file" "$prefix/$file.new"
    # Otherwise a power loss could leave an empty file in its place.
    sync "$prefix/$file.new"
    mv -f "$prefix/$file.new" "$prefix/$file"
done <"$manifest"
sync "$prefix/bin"
if has_systemd; then
    for file in etc/default/*; do
        [ -e "/$file" ] || install -D -m 600 "$file" "/$file"
    done
    systemctl daemon-reload
fi

echo "Installed $("$prefix/bin/kontiki" --version) in $prefix."
if has_systemd; then
    echo "Start a cluster on this machine with: systemctl enable --now kontiki"
else
    echo "Start a cluster on this machine with: $prefix/bin/kontiki dev"
fi
