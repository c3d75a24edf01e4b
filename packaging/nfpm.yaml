# The definition of the Debian package and the RPM. packaging/build-package collects the sources in a
# temporary directory, and calls nfpm there.
# The packages omit the compatibility commands (tgtadm, gfs_mkfs, …), because other packages own
# those names. `clusteradm compat install DIR` creates the links in a directory of the user's choice.
name: blockhouse
arch: ${ARCH}
platform: linux
version: ${VERSION}
section: admin
priority: optional
maintainer: Blockhouse developers <maintainers@blockhouse.example>
license: Apache-2.0
description: |-
  clustered shared block storage
  Blockhouse provides shared block storage for 2 to 16 hosts on an IP network.
  It includes an iSCSI target with replicated volumes, fencing, and tools for
  the GFS2 cluster filesystem. Volume definitions, reservations and membership
  are replicated with Raft. Each node runs one daemon, and the clusteradm
  command manages the whole cluster.
overrides:
  deb:
    recommends: [ca-certificates, passwd, open-iscsi]
    suggests: [gfs2-utils, lvm2, multipath-tools, fence-agents, fuse3, acl, nfs-kernel-server, samba, samba-vfs-modules, xfsprogs]
  rpm:
    # The scriptlets need these. Before version 244, systemd would stop the workers at each restart.
    depends: [/bin/sh, coreutils, grep, sed, shadow-utils, systemd >= 244]
    recommends: [ca-certificates]
    # The initiator is only suggested, because `dnf remove` also removes the recommended packages that
    # it has installed, and other disks of the host may depend on the initiator by then.
    suggests: [iscsi-initiator-utils, device-mapper-multipath, fence-agents-all, fuse3, acl, nfs-utils, samba, xfsprogs]
rpm:
  buildhost: localhost # keeps the package reproducible
  compression: zstd # like the packages of RHEL 9
contents:
  - {src: bin/clusterd,   dst: /usr/sbin/clusterd,   file_info: {mode: 0755}}
  - {src: bin/clusteradm, dst: /usr/sbin/clusteradm, file_info: {mode: 0755}}
  - {src: bin/mkfs-gfs,   dst: /usr/sbin/mkfs-gfs,   file_info: {mode: 0755}}
  - {src: clusteradm,     dst: /usr/sbin/fsck-gfs,   type: symlink}
  # gfs2-utils has no mount helper. This one leaves the filesystems of a corosync cluster to the kernel.
  - {src: clusteradm,     dst: /usr/sbin/mount.gfs2, type: symlink}
  # cron and ordinary users do not have /usr/sbin in their PATH.
  - {src: ../sbin/clusteradm, dst: /usr/bin/clusteradm, type: symlink}
  - {src: packaging/clusterd.service, dst: /lib/systemd/system/clusterd.service, packager: deb, file_info: {mode: 0644}}
  - {src: packaging/clusterd.service, dst: /usr/lib/systemd/system/clusterd.service, packager: rpm, file_info: {mode: 0644}}
  - {src: packaging/clusterd-services.service, dst: /lib/systemd/system/clusterd-services.service, packager: deb, file_info: {mode: 0644}}
  - {src: packaging/clusterd-services.service, dst: /usr/lib/systemd/system/clusterd-services.service, packager: rpm, file_info: {mode: 0644}}
  - {src: packaging/clusterd-lvm.service, dst: /lib/systemd/system/clusterd-lvm.service, packager: deb, file_info: {mode: 0644}}
  - {src: packaging/clusterd-lvm.service, dst: /usr/lib/systemd/system/clusterd-lvm.service, packager: rpm, file_info: {mode: 0644}}
  - {src: packaging/ocf/systemd, dst: /usr/lib/ocf/resource.d/blockhouse/systemd, file_info: {mode: 0755}}
  - {src: packaging/modprobe.conf, dst: /lib/modprobe.d/blockhouse.conf, packager: deb, file_info: {mode: 0644}}
  - {src: packaging/modprobe.conf, dst: /usr/lib/modprobe.d/blockhouse.conf, packager: rpm, file_info: {mode: 0644}}
  - {src: packaging/logrotate, dst: /etc/logrotate.d/blockhouse, type: config|noreplace, file_info: {mode: 0644}}
  - {src: packaging/firewalld.xml, dst: /usr/lib/firewalld/services/blockhouse.xml, file_info: {mode: 0644}}
  # The first installation copies this file to /etc/blockhouse. packaging/maintainer.sh explains why.
  - {src: packaging/clusterd.toml, dst: /usr/share/blockhouse/clusterd.toml, file_info: {mode: 0644}}
  - {dst: /etc/blockhouse, type: dir}
  - {src: packaging/monitoring/*, dst: /usr/share/blockhouse/monitoring/, file_info: {mode: 0644}}
  - {src: man8/*.gz, dst: /usr/share/man/man8/, file_info: {mode: 0644}}
  - {src: man5/*.gz, dst: /usr/share/man/man5/, file_info: {mode: 0644}}
  - {src: completion/clusteradm, dst: /usr/share/bash-completion/completions/clusteradm, file_info: {mode: 0644}}
  - {src: completion/_clusteradm, dst: /usr/share/zsh/vendor-completions/_clusteradm, packager: deb, file_info: {mode: 0644}}
  - {src: completion/_clusteradm, dst: /usr/share/zsh/site-functions/_clusteradm, packager: rpm, file_info: {mode: 0644}}
  - {src: completion/clusteradm.fish, dst: /usr/share/fish/vendor_completions.d/clusteradm.fish, file_info: {mode: 0644}}
  - {src: changelog.gz, dst: /usr/share/doc/blockhouse/changelog.gz, packager: deb, file_info: {mode: 0644}}
  - {src: packaging/copyright, dst: /usr/share/doc/blockhouse/copyright, file_info: {mode: 0644}}
  - {src: manual/*.md, dst: /usr/share/doc/blockhouse/, file_info: {mode: 0644}}
  - {src: CHANGELOG.md, dst: /usr/share/doc/blockhouse/CHANGELOG.md, file_info: {mode: 0644}}
  # An RPM owns only the directories that it lists.
  - {dst: /usr/share/blockhouse, type: dir, packager: rpm}
  - {dst: /usr/share/blockhouse/monitoring, type: dir, packager: rpm}
  - {dst: /usr/share/doc/blockhouse, type: dir, packager: rpm}
  - {dst: /usr/lib/ocf/resource.d/blockhouse, type: dir, packager: rpm}
scripts:
  preinstall: scripts/preinstall
  postinstall: scripts/postinstall
  preremove: scripts/preremove
  postremove: scripts/postremove
