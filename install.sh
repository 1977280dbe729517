#!/bin/sh
# Installs Kontiki from the tarball that `cargo xtask dist` makes.
set -eu

usage() {
    cat <<'END'
usage: install.sh [--prefix DIR] FILE|URL
       install.sh [--prefix DIR] --uninstall

Installs the program, systemd units, man pages and shell completions from a Kontiki tarball.
If FILE.sha256 or URL.sha256 exists, the tarball must match it.

  --prefix DIR   where to install [default: /usr/local]
  --uninstall    remove what was installed, and all pods; data in /var/lib/kontiki stays
END
}

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

download() { # URL FILE
    if command -v curl >/dev/null; then
        curl --fail --silent --show-error --location --output "$2" "$1"
    elif command -v wget >/dev/null; then
        wget --quiet --output-document="$2" "$1"
    else
        fail "needs curl or wget to download $1"
    fi
}

prefix=/usr/local
uninstall=
source=
while [ $# -gt 0 ]; do
    case $1 in
    --prefix)
        [ $# -gt 1 ] || fail "--prefix needs a directory"
        prefix=$2
        shift
        ;;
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

case $source in
http://* | https://*)
    echo "Downloading $source"
    download "$source" "$scratch/kontiki.tar.gz"
    # Only some servers publish a checksum.
    download "$source.sha256" "$scratch/expected" 2>/dev/null || rm -f "$scratch/expected"
    ;;
*)
    [ -f "$source" ] || fail "$source not found"
    cp "$source" "$scratch/kontiki.tar.gz"
    if [ -f "$source.sha256" ]; then cp "$source.sha256" "$scratch/expected"; fi
    ;;
esac
if [ -f "$scratch/expected" ]; then
    read -r expected _ <"$scratch/expected"
    actual=$(sha256sum "$scratch/kontiki.tar.gz" | cut -d ' ' -f 1)
    [ "$expected" = "$actual" ] || fail "checksum mismatch: $source is damaged or incomplete"
fi

mkdir "$scratch/tree"
tar -xzf "$scratch/kontiki.tar.gz" -C "$scratch/tree" --strip-components=1 || fail "$source is not a Kontiki tarball"
[ -x "$scratch/tree/bin/kontiki" ] || fail "$source is not a Kontiki tarball: it has no bin/kontiki"
"$scratch/tree/bin/kontiki" --version >/dev/null || fail "the program in $source does not run on this machine"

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
    mv -f "$prefix/$file.new" "$prefix/$file"
done <"$manifest"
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
