#!/bin/sh
# Checks when the Debian package enables its AppArmor profile. It runs in a chroot without /proc, where files stand in
# for the sysctl and the parser.
set -eux
link=/etc/apparmor.d/kontiki
restriction=/proc/sys/kernel/apparmor_restrict_unprivileged_userns

configure_with_parser() { # SCRIPT
    printf '#!/bin/sh\necho "$*" >>/calls\n%s\n' "$1" >/usr/bin/apparmor_parser
    chmod +x /usr/bin/apparmor_parser
    /var/lib/dpkg/info/kontiki.postinst configure
}

mkdir -p /etc/apparmor.d /proc/sys/kernel

# Debian 13 needs no profile.
configure_with_parser true
test ! -L $link

# Ubuntu 22.04 with a newer kernel cannot parse it.
echo 1 >$restriction
configure_with_parser false
test ! -L $link

# The administrator's own profile stays.
echo own >$link
configure_with_parser true
/var/lib/dpkg/info/kontiki.prerm remove
test "$(cat $link)" = own
rm $link /calls

# Ubuntu 24.04 loads it, and a container that may not is no reason to fail.
configure_with_parser 'test "$1" != --replace'
grep --quiet userns, $link
grep --quiet -- "--replace .*$link" /calls
