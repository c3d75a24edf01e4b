# `make help` lists the targets.
.DEFAULT_GOAL := build
.DELETE_ON_ERROR:

# sudo resets the PATH, which then lacks Go's default directory.
ifeq ($(shell command -v go),)
export PATH := $(PATH):/usr/local/go/bin
GO ?= $(or $(wildcard /usr/local/go/bin/go),$(error go is not on the PATH; install Go, or run: sudo env PATH="$$PATH" make $(MAKECMDGOALS)))
endif

GO       ?= go
VERSION  ?= $(shell packaging/version)
PKG      ?= ./...
RUN      ?= .
FUZZTIME ?= 2s
N        ?= 20
RACE     := -race
TIMEOUT  := 24h

# With -trimpath, the build cache does not depend on the directory, so clones share it. Go's own
# version stamp is off because VERSION names the commit, and because git refuses to read a clone
# of another user. The variable also reaches the builds that tests start.
BUILDFLAGS := -trimpath -buildvcs=false
export GOFLAGS := $(filter-out $(BUILDFLAGS),$(shell $(GO) env GOFLAGS)) $(BUILDFLAGS)

TOOL    := $(GO) tool -modfile=tools/go.mod
TESTSUM := bin/tools/testsum
# The assertions of internal/invariants cost too much for production, and are on in the tests.
TAGS    := invariants
# The linter includes vet. newsession gives each test binary a fair share of the CPU.
GOTEST  := $(GO) test -json -vet=off -tags $(TAGS) -count=1 -exec '"$(CURDIR)/bin/tools/newsession"'
# The CSI driver is a module of its own, so that gRPC stays out of clusterd.
CSITEST := $(subst $(GO) test,$(GO) test -C csi,$(GOTEST))
# PKGTEST tests PKG in the module that it belongs to. Further flags may follow.
PKGTEST = $(if $(filter ./csi/%,$(PKG)),$(CSITEST),$(GOTEST)) $(PKG:./csi/%=./%)
# The race detector would sleep for a second before each process exits.
export GORACE ?= atexit_sleep_ms=0
LDFLAGS := -s -w -X github.com/blockhouse-san/blockhouse/internal/version.Version=$(VERSION)

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: build
build: ## build the binaries into bin/
	CGO_ENABLED=0 $(GO) build -ldflags '$(LDFLAGS)' -o bin/ ./cmd/...
	CGO_ENABLED=0 $(GO) build -C csi -ldflags '$(LDFLAGS)' -o ../bin/ ./cmd/...
	ln -sf clusteradm bin/fsck-gfs

.PHONY: demo
demo: build ## start a three-node cluster with two volumes and a service on this machine
	bin/clusteradm demo up

# steps runs the targets one after the other, prints how long each took, and stops at the
# first failure. It prints nothing after the last target, so the output ends with the test
# runner's line "N passed, N failed, N skipped".
define steps
@for step in $(1); do \
  [ -z "$$start" ] || echo "== $$(($$(date +%s) - start)) s: make $$last"; \
  echo "== make $$step"; \
  start=$$(date +%s) last=$$step; \
  $(MAKE) --no-print-directory $$step </dev/null || { \
    echo "== FAILED after $$(($$(date +%s) - start)) s: make $$step" >&2; exit 1; }; \
done
endef

.PHONY: check
check: ## everything that a change must pass; installs the external tools (Debian, as root)
	$(GO) version
	$(call steps,deps build static deb test-system)

# Most of these steps use only one processor. The packages are compiled first, because with an empty
# build cache each step would compile them at the same time.
.PHONY: static
static: ## run lint, api, vet, ui-check and vuln, three at a time
	$(GO) build -tags $(TAGS) ./cmd/...
	@$(MAKE) -j3 --output-sync lint api vuln vet ui-check

.PHONY: deps
deps: ## install the external tools that the system tier needs (Debian, as root)
	tools/deps

# Debian has no MySQL package. Without micromamba, `make deps` cannot install it, and the
# summary of the tests lists the MySQL tests as not selected.
ifeq ($(wildcard /usr/local/lib/blockhouse-lab/mysql/done)$(shell command -v micromamba),)
export BLOCKHOUSE_NO_MYSQL := 1
endif

# JOBS is the number of packages that are tested at a time. Many unit tests wait for timers, so it
# exceeds the number of processors.
JOBS ?= $$(($$(nproc) + 2))

# BLOCKHOUSE_TIER selects the tests (internal/testproc/tier.go). A tier includes those below it.
.PHONY: test
test: testsum ## the unit tier; needs only Go
	BLOCKHOUSE_TIER=unit $(TESTSUM) -- $(GOTEST) -p $(JOBS) ./... --and $(CSITEST) -p 1 ./...

# The higher tiers run in four stages, and the queues of a stage run at the same time. Each test runs once.
# `make soak` runs every test with the race detector.
#
# Stage 1: the packages that no list names. Many of them test code with timeouts of a few seconds, so
# they do not run next to clusters or guests, which have a higher priority.
LISTED = ./test/lab ./test/web ./test/race ./test/features $(CLUSTERS) $(MANY_CLUSTERS) $(COMPUTE) $(NORACE)
OTHERS = $(filter-out $(shell $(GO) list $(LISTED)),$(shell $(GO) list ./...))

# The race detector allocates memory, so this test of ./dlm is built only without it.
ALLOCATIONS := TestNoAllocations

# Stage 2: clusters. Control processes run at nice -15, so too many of them at once starve their own
# workers and clients. Each of the two lists is therefore a queue that tests one package at a time.
CLUSTERS := ./test/failover ./test/interop/libiscsi ./test/monitoring ./test/e2e/notify ./test/e2e/console \
  ./test/e2e/demo ./test/e2e/tgt ./test/cli ./test/tutorial ./test/smoke
# These packages run up to four clusters at once, so no two of them may overlap. Like test/web, they run
# without the race detector, which would instrument only the clients and not the daemons.
MANY_CLUSTERS := ./test/e2e ./test/faults ./test/recovery ./test/lifecycle ./test/e2e/snapshots ./test/gray

# Stage 3: guests. A guest kernel needs several context switches for each system call, so it runs ten
# times slower next to clusters whose control processes have a higher priority, and then loses its
# lease. The guests therefore share the machine only with packages that compute and have no short deadlines.
COMPUTE := ./gfs/fsck ./gfs/mkfs ./clvm/groups ./block/snap ./dlm/plock ./cli/demo \
  ./hostdisk ./fence/sbd ./block/clone
# These tests of COMPUTE repeat one sequence for every field, command, crash point or seed, or on a large image.
# The race detector makes them ten times slower, so it runs only with the other tests of their packages.
EXHAUSTIVE := $(addprefix Test,EveryField NoWorseThanPeer Mutations LargeRepair SystemPointers SystemInodes Dirty \
  CopiesInJournals ShortDevice SharedTree ErrorAtEveryFileOperation Geometry \
  KilledMkfs FormatGFS2NeverOverwritesData Bytes BeginningLost CutAtEveryWriteOfEveryChange \
  PowerCutAtEveryWrite NoWrongGrant)
# These packages are sequential, or nearly so. Concurrent code that they call, such as gfs/fsck, runs with the
# race detector in its own package.
NORACE := ./block/replica/core ./dlm/core ./gfs/edit ./gfs/fs ./gfs/grow ./gfs/journal ./gfs/savemeta ./cli/gfs \
  ./internal/diskimage ./membership/fsm/machines ./node/core/backup ./test/compat ./test/docs \
  ./block/replica/meta ./cli/lvm ./test/sim/lockspace ./test/sim/replica ./test/sim/service ./test/sim/placement \
  ./membership/fsm/storage ./node/core/placement ./clvm/meta ./test/sim ./cli/verbs ./internal/advice \
  ./test/layers ./test/webactions

# Stage 4: these tests and test/race each keep every processor busy, so they run one after the other.
# The control processes of test/features have no raised priority, so that package runs alone too.
ALONE := TestBusyNodesAreNotEvicted

# named returns the pattern for a list of tests. testsum fails if one of those tests does not exist.
named = '$(subst $$ ^,$$|^,$(1:%=^%$$))'

# A busy Go process wakes its monitor thread every 20 microseconds. A timer slack of 1 ms, which child
# processes and guests inherit, saves about a fifth of the CPU time of a test cluster.
SLACK := echo 1000000 >/proc/self/timerslack_ns;

.PHONY: test-integration test-system
test-integration: ## the unit and integration tiers with the race detector; needs Go, gcc and git
test-system: ## the unit, integration and system tiers; needs root and `make deps`
test-integration test-system: test-%: testsum
	@[ $* != system ] || [ $$(id -u) = 0 ] || { echo 'make $@: the system tier needs root; run: sudo make $@' >&2; exit 2; }
	@echo "BLOCKHOUSE_TIER=$* go test ./..."
	@$(SLACK) BLOCKHOUSE_TIER=$* $(TESTSUM) -events bin/test-events.json \
	  --     $(GOTEST) -timeout 60m -p $(JOBS) -race $(OTHERS) \
	  --     $(GOTEST) -timeout 60m -p 1 -race $(CLUSTERS) \
	  --then $(GOTEST) -timeout 60m ./test/web \
	  --and  $(GOTEST) -timeout 60m -p 1 -skip $(call named,$(ALONE)) $(MANY_CLUSTERS) \
	  --and  $(GOTEST) -timeout 20m -p 1 -run $(call named,$(EXHAUSTIVE)) $(COMPUTE) \
	  --then $(GOTEST) -timeout 20m -p 1 $(NORACE) \
	  --then $(GOTEST) -run $(call named,$(ALLOCATIONS)) ./dlm \
	  --     $(GOTEST) -timeout 60m ./test/lab \
	  --and  $(CSITEST) -timeout 40m -p 1 ./... \
	  --then $(GOTEST) -timeout 60m -p 1 -race -skip $(call named,$(EXHAUSTIVE)) $(COMPUTE) \
	  --     $(GOTEST) -timeout 30m -race -run $(call named,$(ALONE)) ./test/faults \
	  --then $(GOTEST) -timeout 30m ./test/race \
	  --then $(GOTEST) -timeout 30m -race -parallel 4 ./test/features

.PHONY: soak soak-list
soak: ## run the long tests in parts, except those that have passed on this commit; as root: make soak [PARTS=regexp]
soak-list: ## list the parts of make soak and their results on this commit: make soak-list [PARTS=regexp]
soak soak-list:
	@[ '$(origin PKG) $(origin RUN) $(origin N)' = 'file file file' ] || \
	  { echo 'make $@: PKG, RUN and N do not apply; run: make $@ PARTS=regexp' >&2; exit 2; }
	@[ $@ != soak ] || [ $$(id -u) = 0 ] || { echo 'make soak: the soak tier needs root; run: sudo make soak' >&2; exit 2; }
	@$(GO) build -o bin/tools/ ./internal/cmd/soak
	@bin/tools/soak $(if $(filter soak-list,$@),-list) -parts '$(value PARTS)'

# TIER is the tier of `make stress`. By default it is the highest that the user can run.
TIER ?= $(if $(filter 0,$(shell id -u)),system,integration)

.PHONY: stress
stress: testsum ## repeat tests on a busy machine until one fails: make stress PKG=./target [RUN=TestX] [N=20] [TIER=name]
	@[ '$(origin PKG)' != file ] || { echo 'make stress: PKG is not set; run: make stress PKG=./target RUN=TestX' >&2; exit 2; }
	@echo '$(TIER)' | grep -qixE 'unit|integration|system|soak' || \
	  { echo 'make stress: invalid TIER "$(TIER)": must be unit, integration, system or soak' >&2; exit 2; }
	$(SLACK) BLOCKHOUSE_TIER=$(TIER) tools/under-load $(TESTSUM) -- \
	  $(PKGTEST) $(RACE) -count=$(N) -failfast -timeout $(TIMEOUT) -run '$(RUN)'

# The tools are built first, because `go run` would print its own message after the summary line.
.PHONY: testsum
testsum:
	@$(GO) build -o bin/tools/ ./internal/cmd/testsum ./internal/cmd/newsession

# `make lint` vets all files that the tags in .golangci.yml select. This target vets the packages that
# have other files, with the opposite tags.
.PHONY: vet
vet: ## vet the files that the linter's build tags leave out
	$(GO) vet -tags mutations,purego,race $$($(GO) list -tags $(TAGS),bench,s3 \
	  -f '{{if .IgnoredGoFiles}}{{.ImportPath}}{{end}}' ./... | grep -v /test/bench/)

.PHONY: prove
prove: testsum ## all tiers, with N repetitions: make prove [N=20] [PKG=./fence/...] [RUN=TestX]
	BLOCKHOUSE_TIER=soak BLOCKHOUSE_PROVE=$(N) $(TESTSUM) -- $(PKGTEST) $(RACE) -timeout $(TIMEOUT) -p 1 -run '$(RUN)'

RUNS ?= 200

.PHONY: failover
failover: testsum ## lose a volume's primary RUNS times under a verifying writer: make failover [RUNS=200]
	BLOCKHOUSE_TIER=soak BLOCKHOUSE_PROVE=$(RUNS) $(TESTSUM) -- $(GOTEST) -race -timeout 8h -run 'TestFailover$$' -v ./test/failover

HOST_EVENTS ?= 100

.PHONY: host-failover
host-failover: testsum ## fail nodes under QEMU, open-iscsi and multipath, and report their pauses; as root: make host-failover [HOST_EVENTS=100] [HOST_SEED=1]
	$(SLACK) BLOCKHOUSE_TIER=soak BLOCKHOUSE_PROVE=$(HOST_EVENTS) $(TESTSUM) -v -- $(GOTEST) -timeout 8h -run 'TestHostsKeepTheirDisks$$' ./test/lab

.PHONY: lost-site
lost-site: testsum ## run the manual's recovery of a lost site, with real kernels; as root
	$(SLACK) BLOCKHOUSE_TIER=soak $(TESTSUM) -v -- $(GOTEST) -timeout 1h -run 'TestLostSitePage$$' ./test/lab

MINUTES ?= 10

.PHONY: torture
torture: testsum ## inject random pairs of faults under a verifying writer: make torture [MINUTES=10] [TORTURE_SEED=n]
	BLOCKHOUSE_TIER=soak TORTURE_MINUTES=$(MINUTES) $(TESTSUM) -v -- $(GOTEST) -race -timeout 24h -run 'TestTorture$$' ./test/failover

.PHONY: gray
gray: testsum ## run the matrix of single faults, and report the pauses; as root: make gray [GRAY_CELLS=regexp] [GRAY_CLUSTERS=3]
	$(SLACK) BLOCKHOUSE_TIER=soak $(TESTSUM) -v -- $(GOTEST) -timeout 4h -run 'TestMatrix$$' ./test/gray

EVENTS ?= 3000

.PHONY: test-s3
test-s3: testsum ## back up and restore through an S3 server that fails in many ways; needs SeaweedFS's weed in $PATH
	@command -v weed >/dev/null || { echo 'make test-s3: weed not found; install SeaweedFS, for example from conda-forge' >&2; exit 2; }
	BLOCKHOUSE_TIER=integration BLOCKHOUSE_PROVE=10 $(TESTSUM) -v -- $(GOTEST) -tags $(TAGS),s3 -timeout 30m -run 'S3$$' ./test/e2e/snapshots

.PHONY: recovery
recovery: testsum ## run every pair and 100 triples of restore, force-quorum and other changes: make recovery [RECOVERY_SEED=n]
	BLOCKHOUSE_TIER=soak $(TESTSUM) -v -- $(GOTEST) -timeout 6h -run TestAllCombinations ./test/recovery

.PHONY: year
year: testsum ## compare a cluster with a model during random operations and faults: make year [EVENTS=3000] [YEAR_SEED=n]
	BLOCKHOUSE_TIER=soak BLOCKHOUSE_PROVE=$(EVENTS) $(TESTSUM) -v -- $(GOTEST) -timeout 24h -run 'TestYear$$' ./test/lifecycle

SEEDS ?= 200

.PHONY: sim
sim: testsum ## simulate the cluster, its services and the placement of volumes: make sim [SEEDS=200]
	BLOCKHOUSE_TIER=soak SIM_SEEDS=$(SEEDS) $(TESTSUM) -- $(GOTEST) -timeout 4h ./test/sim ./test/sim/service ./test/sim/placement

.PHONY: sim-lockspace
sim-lockspace: testsum ## simulate kernel lockspaces on nodes that crash: make sim-lockspace [SEEDS=200]
	BLOCKHOUSE_TIER=soak SIM_SEEDS=$(SEEDS) $(TESTSUM) -- $(GOTEST) -timeout 4h ./test/sim/lockspace

.PHONY: sim-replica
sim-replica: testsum ## simulate the replicas of a volume: make sim-replica [SEEDS=200]
	BLOCKHOUSE_TIER=soak SIM_SEEDS=$(SEEDS) $(TESTSUM) -- $(GOTEST) -timeout 4h ./test/sim/replica ./block/snap

.PHONY: sim-dlm
sim-dlm: testsum ## simulate the lock manager on nodes that crash: make sim-dlm [SEEDS=200]
	BLOCKHOUSE_TIER=soak SIM_SEEDS=$(SEEDS) $(TESTSUM) -- $(GOTEST) -timeout 4h ./dlm/core

.PHONY: lint
lint: ## check doc comments, error handling, the purity rules and formatting
	$(TOOL) golangci-lint run ./...
	lint=$$($(TOOL) -n golangci-lint) && cd csi && "$$lint" run --build-tags kubernetes ./...

.PHONY: ui
ui: ## rebuild webui/dist, the web console's committed bundle; needs only Go
	GO='$(GO)' tools/ui/build webui/dist

.PHONY: ui-check
ui-check: ## check the web console's types, lint it, and compare webui/dist with its source; needs npm
	GO='$(GO)' tools/ui/check

.PHONY: screenshots
screenshots: ## take screenshots of the web console into bin/screenshots, and update the one in the README
	rm -rf bin/screenshots
	BLOCKHOUSE_TIER=system BLOCKHOUSE_SCREENSHOTS='$(CURDIR)/bin/screenshots' \
	  $(GO) test -count=1 -timeout 1h -run 'TestScreenshots$$' -v ./test/web
	install -D -m 644 bin/screenshots/readme.png docs/images/console.png

.PHONY: api
api: ## check that the Go API of the last release still exists
	tools/api/check

# The vulnerability database is a pinned Go module, so the check works in a network that reaches
# only the module proxy, and its result is reproducible.
VULNMOD = $(shell $(GO) list -modfile=tools/go.mod -m -f '{{.Version}}' golang.org/x/vulndb)
VULNDB  = $(CURDIR)/.cache/vulndb-$(VULNMOD)

.PHONY: vuln
vuln: ## check for known vulnerabilities; fails for modules and only lists those of Go itself
	@if [ ! -e '$(VULNDB)/index' ]; then \
	  $(GO) mod download -modfile=tools/go.mod golang.org/x/vulndb; \
	  src=$$($(GO) list -modfile=tools/go.mod -m -f '{{.Dir}}' golang.org/x/vulndb); \
	  rm -rf .cache/vulndb-*; mkdir -p .cache; \
	  $(TOOL) indexdb -vulns "$$src/data/osv" -out '$(VULNDB).new'; \
	  mv '$(VULNDB).new' '$(VULNDB)'; \
	fi
	$(GO) run ./internal/cmd/vulngate -release packaging/go-version -- $(TOOL) govulncheck -format json -db 'file://$(VULNDB)' -tags $(TAGS) ./...
	$(GO) run ./internal/cmd/vulngate -release packaging/go-version -- $(TOOL) govulncheck -C csi -format json -db 'file://$(VULNDB)' -tags $(TAGS) ./cmd/...

.PHONY: vuln-update
vuln-update: ## update the vulnerability database
	$(GO) get -modfile=tools/go.mod golang.org/x/vulndb@latest

.PHONY: fuzz
fuzz: ## every fuzz target for FUZZTIME (2s)
	$(GO) run ./internal/cmd/fuzzall -fuzztime $(FUZZTIME) -tags $(TAGS) $(PKG)

.PHONY: lab
lab: testsum build ## the tests with a real Linux kernel
	BLOCKHOUSE_TIER=system $(TESTSUM) -- $(GOTEST) -race -timeout 30m -p 1 ./test/lab/...

.PHONY: bench
bench: bench-target ## Go benchmarks, and the target compared with tgtd: make bench [PKG=./iscsi] [RUN=BenchmarkX]
	$(GO) test -run '^$$' -bench '$(RUN)' -benchmem $(PKG)

# With BENCHARGS, only the bare target is measured, in the page cache:
# -rows REGEXP, -time 2s, -reps 3, -out bin/bench-target.md, -json FILE; -help lists the other options.
.PHONY: bench-target
bench-target: $(if $(BENCHARGS),,bench-volumes) ## bench-volumes, then the bare target compared with tgtd: make bench-target [BENCHARGS='-out bin/bench-target.md']
	$(GO) build -o bin/tools/bench ./test/bench
	bin/tools/bench $(BENCHARGS)

# BENCHARGS: -rows REGEXP, -columns REGEXP, -time 2s, -reps 5, -size 8192, -sessions 1, -beside DIR with the binaries of an earlier release; -help lists the other options.
.PHONY: bench-volumes
bench-volumes: build ## volumes of a running cluster compared with tgtd and fio: make bench-volumes [BENCHARGS='-rows qd32']
	$(GO) build -o bin/tools/bench ./test/bench
	bin/tools/bench volumes $(BENCHARGS)

# BENCHARGS: -rows REGEXP, -reps 9, -time 700ms, -beside DIR with the binaries of another baseline, -profile COMMAND; -help lists the other options.
.PHONY: bench-commits
bench-commits: build ## commits on three replicas compared with a minimal replicator and release 0.3.0; needs libiscsi-dev: make bench-commits [BENCHARGS='-rows qd16']
	$(GO) build -o bin/tools/bench ./test/bench
	bin/tools/bench commits $(BENCHARGS)

# BENCHARGS: -rows REGEXP, -reps 15, -size 1024; -help lists the other options.
.PHONY: bench-snapshots
bench-snapshots: build ## the cost of snapshots and encryption, compared with a plain volume: make bench-snapshots
	$(GO) build -o bin/tools/bench ./test/bench
	bin/tools/bench snapshots $(BENCHARGS)

# BENCHARGS: -rows REGEXP, -reps 3, -files 1000000, -dir /dev/shm, -out bin/bench-gfs.md, -json FILE; -help lists the other options.
.PHONY: bench-gfs
bench-gfs: build ## mkfs-gfs and fsck-gfs compared with gfs2-utils, 5 to 20 minutes: make bench-gfs [BENCHARGS='-out bin/bench-gfs.md']
	$(GO) build -o bin/tools/bench-gfs ./test/bench/gfs
	bin/tools/bench-gfs $(BENCHARGS)

# BENCHARGS: -disks 100, -volumes 1000, -reps 15.
.PHONY: bench-lvm
bench-lvm: build ## commands of volume groups compared with lvm2, as root: make bench-lvm
	$(GO) build -o bin/tools/bench-lvm ./test/bench/lvm
	bin/tools/bench-lvm $(BENCHARGS)

# BENCHARGS: -reps 3, -out bin/bench-replica.md, -json FILE.
.PHONY: bench-replica
bench-replica: build ## the cost of a second replica, compared with DRBD and qemu's quorum: make bench-replica [BENCHARGS='-out bin/bench-replica.md']
	$(GO) test -c -tags bench -o bin/tools/bench-replica ./test/bench/replica
	BLOCKHOUSE_TIER=system BENCH_ROOT=$(CURDIR) bin/tools/bench-replica -test.run '$(or $(filter-out .,$(RUN)),TestBench)' -test.timeout 1h $(BENCHARGS)

# BENCHARGS: -reps 7, -time 10s.
.PHONY: bench-database
bench-database: ## MariaDB's write transactions on two replicas, compared with DRBD behind tgtd; needs root: make bench-database [BENCHARGS='-reps 3']
	$(GO) test -c -tags bench -o bin/tools/bench-replica ./test/bench/replica
	BLOCKHOUSE_TIER=system bin/tools/bench-replica -test.run TestDatabase -test.timeout 1h -reps 7 $(BENCHARGS)

# BENCHARGS: -reps 5, -time 3s, -locks 10000000, -out bin/bench-dlm.md, -json FILE; -etcd-dir /dev/shm keeps etcd off the disk.
.PHONY: bench-dlm
bench-dlm: build ## cluster locks compared with those of etcd, three members each: make bench-dlm [BENCHARGS='-out bin/bench-dlm.md']
	$(GO) build -modfile=test/bench/dlm/etcd.mod -o bin/tools/bench-etcd test/bench/dlm/etcd.go
	$(GO) test -c -tags bench -o bin/tools/bench-dlm ./test/bench/dlm
	BLOCKHOUSE_TIER=system BENCH_ROOT=$(CURDIR) bin/tools/bench-dlm -test.run TestBench -test.timeout 1h $(BENCHARGS)

# BENCHARGS: -lease 1s, -rounds 9.
.PHONY: bench-shares
bench-shares: ## a share's failover compared with Pacemaker, and its throughput compared with a plain nfsd, and the cost of previous versions; needs root
	BLOCKHOUSE_TIER=system $(GO) test -tags bench -count=1 -v -timeout 1h ./test/lab -run TestSharesBench $(BENCHARGS)

# BENCHARGS: -reps 3, -many 50, -out bin/bench-services.md.
.PHONY: bench-services
bench-services: ## a service's downtime after the loss of its node, compared with corosync and Pacemaker: make bench-services [BENCHARGS='-reps 5']
	$(GO) test -c -tags bench -o bin/tools/bench-services ./test/bench/services
	BLOCKHOUSE_TIER=system bin/tools/bench-services -test.run TestBench -test.v -test.timeout 1h $(BENCHARGS)

.PHONY: bench-backup
bench-backup: ## incremental backups compared with a full backup, and a backup and a restore compared with restic; needs 5 GiB in $TMPDIR: make bench-backup [RUN=Restic] [BENCHARGS='-image-mib 1024 -rounds 5']
	BLOCKHOUSE_TIER=integration $(GO) test -run '^$$' -bench '$(RUN)' -benchtime 1x -timeout 1h ./test/e2e/snapshots $(BENCHARGS)

.PHONY: bench-web
bench-web: ## the web console with 500 volumes, and its effect on failover, about 35 minutes: make bench-web [WEB_MINUTES=10] [WEB_RUNS=11]
	$(GO) test -run '^$$' -bench '$(RUN)' -benchtime 1x -timeout 4h ./test/web

# ARCH is the architecture of the packages, and is empty for that of this machine. Only the command
# line sets it, because other build systems export a variable of that name.
ARCH :=

.PHONY: deb rpm cross-build
deb: ## build the Debian package in dist/; RELEASE=1 refuses a Go with known vulnerabilities: make deb [ARCH=arm64]
rpm: ## build the RPM for RHEL 9 and its rebuilds in dist/, like make deb: make rpm [ARCH=arm64]
deb rpm: $(if $(ARCH),cross-build) build
	VERSION=$(VERSION) RELEASE=$(RELEASE) ARCH=$(ARCH) BIN=bin$(ARCH:%=/%) HOST_BIN=bin DIST=dist packaging/build-package $@

cross-build:
	@case '$(ARCH)' in amd64 | arm64) ;; *) echo 'make: invalid ARCH "$(ARCH)": must be amd64 or arm64' >&2; exit 2 ;; esac
	CGO_ENABLED=0 GOOS=linux GOARCH=$(ARCH) $(GO) build -ldflags '$(LDFLAGS)' -o bin/$(ARCH)/ ./cmd/...

ARCHS ?= amd64 arm64

.PHONY: csi-image
csi-image: ## build the CSI driver's image as dist/blockhouse-csi.tar; needs only Go: make csi-image [ARCHS=amd64]
	for arch in $(ARCHS); do CGO_ENABLED=0 GOOS=linux GOARCH=$$arch \
	  $(GO) build -C csi -ldflags '$(LDFLAGS)' -o ../dist/blockhouse-csi-$$arch ./cmd/blockhouse-csi || exit; done
	$(GO) run -C csi ./internal/cmd/ociimage ../dist/blockhouse-csi.tar '$(VERSION)' $(ARCHS:%=../dist/blockhouse-csi-%)

.PHONY: csi-manifest
csi-manifest: ## render the Helm chart as packaging/kubernetes/blockhouse-csi.yaml; needs helm
	text=$$(packaging/kubernetes/render) && printf '%s\n' "$$text" >packaging/kubernetes/blockhouse-csi.yaml

MOVES ?= 30

.PHONY: csi-prove
csi-prove: testsum ## all tiers of the CSI driver, with lost nodes and kills: make csi-prove [MOVES=30] [RUN=TestX]
	BLOCKHOUSE_TIER=soak BLOCKHOUSE_PROVE=$(MOVES) $(TESTSUM) -- $(CSITEST) -timeout 12h -run '$(RUN)' -race ./...

# SPECS selects specs of Kubernetes' storage suite, whose results accumulate until the product changes.
SPECS   ?= .
WORKERS ?= 4

.PHONY: csi-kubernetes
csi-kubernetes: export SUITE_SPECS = $(value SPECS)
csi-kubernetes: testsum ## test the CSI driver under real kubelets; as root, needs micromamba: make csi-kubernetes [RUN=Suite] [SPECS=regexp] [WORKERS=4]
	$(SLACK) BLOCKHOUSE_TIER=system SUITE_WORKERS='$(WORKERS)' SUITE_RESULTS='$(CURDIR)/.cache/storage-suite' \
	  csi/test/with-kubernetes $(TESTSUM) -v -- $(CSITEST) -tags $(TAGS),kubernetes -timeout 12h -run 'TestKubernetes.*($(RUN))' ./test

.PHONY: clean
clean: ## remove what was built
	rm -rf bin dist .cache
