# The benchmarks of `make bench NAME=x`. BENCH_x holds the commands of each, and BENCHARGS their options.
# Each benchmark reports a ratio to another tool in the same run. The root's Makefile includes this file.

.PHONY: bench
bench: build ## run a benchmark of test/bench/bench.mk, or the target's and Go's: make bench [NAME=x] [BENCHARGS=…]
	$(call chosen,BENCH,default)

# bench-program builds a program and runs it with the given arguments. bench-test does so with a test binary.
define bench-program
$(GO) build -o bin/tools/$(1) $(2)
bin/tools/$(1) $(3) $(BENCHARGS)
endef
define bench-test
$(GO) test -c -tags bench -o bin/tools/bench-$(1) ./test/bench/$(1)
BLOCKHOUSE_TIER=system BENCH_ROOT=$(CURDIR) bin/tools/bench-$(1) -test.timeout 1h $(2) $(BENCHARGS)
endef

# The benchmark of the target, and then the Go benchmarks that PKG and RUN select.
define BENCH_default
$(BENCH_target)
$(GO) test -run '^$$' -bench '$(RUN)' -benchmem $(PKG)
endef

# The benchmark of volumes, and then the bare target compared with tgtd. With BENCHARGS, only the bare target
# is measured, in the page cache: -rows REGEXP, -time 2s, -reps 3, -out bin/bench-target.md, -json FILE, -help.
define BENCH_target
$(if $(BENCHARGS),,$(BENCH_volumes))
$(call bench-program,bench,./test/bench)
endef

# Volumes of a running cluster compared with tgtd and fio: -rows REGEXP, -columns REGEXP, -time 2s, -reps 5,
# -size 8192, -sessions 1, -beside DIR with the binaries of an earlier release, -help.
BENCH_volumes = $(call bench-program,bench,./test/bench,volumes)

# Commits on three replicas compared with a minimal replicator and release 0.3.0, which needs libiscsi-dev:
# -rows REGEXP, -reps 9, -time 700ms, -beside DIR with the binaries of another baseline, -profile COMMAND, -help.
BENCH_commits = $(call bench-program,bench,./test/bench,commits)

# A volume after random writes compared with a new one, and exports, verifications and rebuilds compared with the
# I/O of hosts, as root: -rows 'aged|export|verify|rebuild', -reps 5, -size 3072, -help.
BENCH_aged = $(call bench-program,bench,./test/bench,aged)

# The figures of "clusteradm cluster check" compared with fio and libiscsi, in 3 minutes. It needs libiscsi-dev: -reps 5.
BENCH_check = $(call bench-program,bench,./test/bench,check)

# The cost of snapshots and encryption, compared with a plain volume: -rows REGEXP, -reps 15, -size 1024, -help.
BENCH_snapshots = $(call bench-program,bench,./test/bench,snapshots)

# The CPU time and the bytes of one operation in a small and a ten times larger cluster, in about five minutes:
# -rows REGEXP (volumes, snapshots, backups, erased), -reps 20, -dir /dev/shm, -help.
BENCH_growth = $(call bench-program,bench,./test/bench,growth)

# mkfs-gfs and fsck-gfs compared with gfs2-utils, in 5 to 20 minutes: -rows REGEXP, -reps 3, -files 1000000,
# -dir /dev/shm, -out bin/bench-gfs.md, -json FILE, -help.
BENCH_gfs = $(call bench-program,bench-gfs,./test/bench/gfs)

# Commands of volume groups compared with lvm2, as root: -disks 100, -volumes 1000, -reps 15.
BENCH_lvm = $(call bench-program,bench-lvm,./test/bench/lvm)

# The cost of a second replica, compared with DRBD and qemu's quorum: -reps 3, -out bin/bench-replica.md, -json FILE.
BENCH_replica = $(call bench-test,replica,-test.run '$(or $(filter-out .,$(RUN)),TestBench)')

# MariaDB's write transactions on two replicas, compared with DRBD behind tgtd, as root: -reps 7, -time 10s.
BENCH_database = $(call bench-test,replica,-test.run TestDatabase -reps 7)

# Cluster locks compared with those of etcd, three members each: -reps 5, -time 3s, -locks 10000000,
# -out bin/bench-dlm.md, -json FILE. With -etcd-dir /dev/shm, etcd does not use the disk.
define BENCH_dlm
$(GO) build -modfile=test/bench/dlm/etcd.mod -o bin/tools/bench-etcd test/bench/dlm/etcd.go
$(call bench-test,dlm,-test.run TestBench)
endef

# A share's failover compared with Pacemaker, its throughput compared with a plain nfsd, and the cost of
# previous versions, as root: -lease 1s, -rounds 9.
BENCH_shares = BLOCKHOUSE_TIER=system $(GO) test -tags bench -count=1 -v -timeout 1h ./test/lab -run TestSharesBench $(BENCHARGS)

# POSIX locks and mounts of GFS2, compared with corosync and dlm_controld in the same guests, as root: -boots 5, -time 1s.
BENCH_gfs2 = BLOCKHOUSE_TIER=system $(GO) test -tags bench -count=1 -v -timeout 1h ./test/lab -run TestGFS2Bench $(BENCHARGS)

# A service's downtime after the loss of its node, compared with corosync and Pacemaker: -reps 3, -many 50,
# -out bin/bench-services.md.
BENCH_services = $(call bench-test,services,-test.run TestBench -test.v)

# Incremental backups compared with a full backup, and a backup and a restore compared with restic (RUN=Restic).
# It needs 5 GiB in $TMPDIR: -image-mib 1024, -rounds 5.
BENCH_backup = BLOCKHOUSE_TIER=integration $(GO) test -run '^$$' -bench '$(RUN)' -benchtime 1x -timeout 1h \
  ./test/e2e/snapshots $(BENCHARGS)

# The web console with 500 volumes, and its effect on failover, in about 35 minutes. It reads the variables
# WEB_MINUTES=10 and WEB_RUNS=11.
BENCH_web = $(GO) test -run '^$$' -bench '$(RUN)' -benchtime 1x -timeout 4h ./test/web
