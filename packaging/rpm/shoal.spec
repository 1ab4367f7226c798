# Packs the tree that scripts/package has prepared. The scriptlets do what those in packaging/deb do, and
# use no macros of a distribution, so that the package can be built on any.

# The files are final: they are not stripped, compiled or given other interpreters.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
# Only the three binaries and the launchers have requirements. The npm packages contain scripts that never run.
%global __requires_exclude_from ^/usr/share/|/node_modules/.*[.][cm]?[jt]s$

Name: shoal
Version: %{shoal_version}
Release: 1
Summary: Replicated block storage from the disks of ordinary Linux servers
# THIRD-PARTY-NOTICES has the licences of the bundled components.
License: Apache-2.0
AutoProv: no
Requires: gawk, gzip, kmod, tar
Requires(pre): /usr/sbin/groupadd, grep, sed
Recommends: age, device-mapper, e2fsprogs, smartmontools, xfsprogs

%description
Shoal turns the disks of several servers into one pool of thin-provisioned,
replicated volumes, which appear as local block devices. This package contains
the daemon, the command line and the Node.js version that they run on.

%install
mkdir -p %{buildroot}
cp -al %{shoal_tree}/. %{buildroot}

%pre
%include %{shoal_check_level}
getent group shoal >/dev/null || groupadd --system shoal
# After an upgrade, this group would lock out the virtual machines that are in the group shoal.
[ "$1" -gt 1 ] || getent group shoal-export >/dev/null || groupadd --system shoal-export

%post
# An upgrade restarts nothing, because a restart pauses I/O and must happen on one peer at a time.
[ "$1" -gt 1 ] || systemctl --no-reload enable shoal.service >/dev/null 2>&1 || true
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload || true
udevadm control --reload 2>/dev/null || true
if systemctl is-active --quiet shoal; then
  echo "Shoal is still running the previous version. To restart it, one peer at a time:"
  echo "  shoal peer ok-to-stop PEER --restart && systemctl restart shoal"
elif [ "$1" -eq 1 ]; then
  systemctl start shoal.service || true
fi

%preun
[ "$1" -eq 0 ] || exit 0
# Without the daemon, all I/O on these devices would wait forever.
for link in /dev/shoal/*; do
  [ -b "$link" ] || continue
  echo "error: the volume ${link##*/} is attached on this machine" >&2
  echo "next:  detach all volumes (shoal device list, shoal detach), then remove the package" >&2
  exit 1
done
# The clients of exports would lose their volumes.
served=$(timeout 10 shoal device list --no-headers 2>/dev/null | sed -n '1s/ .*//p')
if [ -n "$served" ]; then
  echo "error: the volume $served is exported on this machine" >&2
  echo "next:  delete or move its exports (shoal export list), then remove the package" >&2
  exit 1
fi
systemctl --no-reload disable shoal.service >/dev/null 2>&1 || true
[ ! -d /run/systemd/system ] || systemctl stop shoal.service shoal-docker.socket || true

%postun
# /var/lib/shoal stays, because the peer's disks are of no use to it without that.
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true

%files
%dir /etc/shoal
/usr/bin/shoal
/usr/sbin/fence_shoal
/usr/lib/shoal
/usr/lib/systemd/system/*.service
/usr/lib/systemd/system/*.socket
/usr/lib/systemd/system/docker-.scope.d
/usr/share/containers/systemd/container.d/shoal.conf
/usr/lib/udev/rules.d/*.rules
/usr/share/bash-completion/completions/shoal
/usr/share/fish/vendor_completions.d/shoal.fish
/usr/share/zsh/site-functions/_shoal
/usr/share/man/man?/*
/usr/share/shoal
%dir /usr/share/doc/shoal
%license /usr/share/doc/shoal/copyright
%license /usr/share/doc/shoal/THIRD-PARTY-NOTICES
%doc /usr/share/doc/shoal/*.md
%doc /usr/share/doc/shoal/docs
%doc /usr/share/doc/shoal/examples
