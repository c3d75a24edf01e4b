# Everything that is done with this tree. `make help` lists it.
.DEFAULT_GOAL := build
.DELETE_ON_ERROR:

GO       ?= go
VERSION  ?= $(shell packaging/version)
PKG      ?= ./...
RUN      ?= .
FUZZTIME ?= 10s
N        ?= 20

TOOL    := $(GO) tool -modfile=tools/go.mod
TESTSUM := bin/tools/testsum
# Assertions that cost too much in production are on in every test.
TAGS    := invariants
RACE    := -race -tags $(TAGS) -count=1
LDFLAGS := -s -w -X github.com/blockhouse-san/blockhouse/internal/version.Version=$(VERSION)

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-10s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: build
build: ## build the programs into bin/
	CGO_ENABLED=0 $(GO) build -trimpath -ldflags '$(LDFLAGS)' -o bin/ ./cmd/...
	ln -sf clusteradm bin/fsck-gfs

.PHONY: demo
demo: build ## three nodes on this machine, one LUN, a filesystem on it
	bin/clusteradm demo up

# Cheap verdicts come first. The last line is that of the test runner: "N passed, N failed, N skipped".
.PHONY: check
check: ## all that a change must pass, on a fresh machine too: installs the peers (Debian, as root), lints and tests
	$(GO) version
	@for step in build lint api vuln deps deb fuzz test; do \
	  echo "== make $$step"; \
	  t=$$(date +%s); \
	  CI=true $(MAKE) --no-print-directory $$step </dev/null || { \
	    echo "== FAILED after $$(($$(date +%s) - t)) s: make $$step" >&2; exit 1; }; \
	  [ $$step = test ] || echo "== $$(($$(date +%s) - t)) s: make $$step"; \
	done

.PHONY: deps
deps: ## install the peers that the tests need (Debian, as root)
	tools/deps

# Packages that start no goroutine are tested without the race detector: it finds
# nothing there and makes them five to ten times slower.
ALONE := ./dlm/core ./gfs/edit ./gfs/fs ./gfs/grow ./gfs/journal ./gfs/savemeta

# The packages outside test/ run first and two at a time. Those under test/ boot
# kernels and clusters: one at a time, so that none starves another.
.PHONY: test
test: testsum build vet ## everything that a change must pass; installs nothing
	$(TESTSUM) \
	  -- $(GO) test -json $(RACE) -timeout 10m $$($(GO) list ./... | grep -v '/blockhouse/test\(/\|$$\)' | grep -vxF "$$($(GO) list $(ALONE))") \
	  -- $(GO) test -json -tags $(TAGS) -count=1 -timeout 10m $(ALONE) \
	  -- $(GO) test -json $(RACE) -timeout 40m -p 1 ./test/...

# Built first, because `go run` would write its own word after the closing line.
.PHONY: testsum
testsum:
	@$(GO) build -o $(TESTSUM) ./internal/cmd/testsum

.PHONY: vet
vet: ## go vet, with and without the assertions
	$(GO) vet ./...
	$(GO) vet -tags $(TAGS) ./...

.PHONY: prove
prove: testsum ## full counts: make prove [N=20] [PKG=./fence/...] [RUN=TestX]
	BLOCKHOUSE_PROVE=$(N) $(TESTSUM) -- $(GO) test -json $(RACE) -timeout 4h -p 1 -run '$(RUN)' $(PKG)

RUNS ?= 200

.PHONY: failover
failover: testsum ## lose the node that serves a volume, RUNS times, in five ways by turns, under a client that checks: make failover [RUNS=200]
	BLOCKHOUSE_PROVE=$(RUNS) $(TESTSUM) -- $(GO) test -json $(RACE) -timeout 8h -run 'TestFailover$$' -v ./test/failover

MINUTES ?= 10

.PHONY: torture
torture: ## two faults at a time, at random, under a client that checks: make torture [MINUTES=60] [TORTURE_SEED=n]
	TORTURE_MINUTES=$(MINUTES) $(GO) test $(RACE) -timeout 24h -run 'TestTorture$$' -v ./test/failover

EVENTS ?= 200

.PHONY: year
year: ## what an administrator meets in a year, at random, mended by what status says: make year [EVENTS=200] [YEAR_SEED=n]
	BLOCKHOUSE_PROVE=$(EVENTS) $(GO) test $(RACE) -timeout 24h -run 'TestYear$$' -v ./test/year

SEEDS ?= 200

.PHONY: sim
sim: testsum ## the simulated cluster and its services: make sim [SEEDS=2000]; each safety rule switched off; real Rafts under faults
	SIM_SEEDS=$(SEEDS) $(TESTSUM) -- $(GO) test -json -tags $(TAGS) -count=1 -timeout 4h ./test/sim ./test/sim/service

.PHONY: sim-lockspace
sim-lockspace: testsum ## lockspaces over kernels that die: make sim-lockspace [SEEDS=2000]; each safety rule switched off
	SIM_SEEDS=$(SEEDS) $(TESTSUM) -- $(GO) test -json -tags $(TAGS) -count=1 -timeout 4h ./test/sim/lockspace

.PHONY: sim-replica
sim-replica: testsum ## the members of a replicated volume: make sim-replica [SEEDS=5000]
	SIM_SEEDS=$(SEEDS) $(TESTSUM) -- $(GO) test -json -tags $(TAGS) -count=1 -timeout 4h ./test/sim/replica

.PHONY: sim-dlm
sim-dlm: testsum ## our own lock manager on nodes that die: make sim-dlm [SEEDS=5000]; each safety rule switched off
	SIM_SEEDS=$(SEEDS) $(TESTSUM) -- $(GO) test -json -tags $(TAGS) -count=1 -timeout 4h ./dlm/core

.PHONY: lint
lint: ## golangci-lint: layers, pure cores, docs, errors, format
	$(TOOL) golangci-lint run ./...

.PHONY: api
api: ## what the last release exported is still there
	tools/api/check

# The database of vulnerabilities comes as a Go module: closed networks reach the
# module proxy, and a run today says what the same run says tomorrow.
VULNMOD = $(shell $(GO) list -modfile=tools/go.mod -m -f '{{.Version}}' golang.org/x/vulndb)
VULNDB  = $(CURDIR)/.cache/vulndb-$(VULNMOD)

.PHONY: vuln
vuln: ## govulncheck: findings in modules fail, those of this Go are listed
	@if [ ! -e '$(VULNDB)/index' ]; then \
	  $(GO) mod download -modfile=tools/go.mod golang.org/x/vulndb; \
	  src=$$($(GO) list -modfile=tools/go.mod -m -f '{{.Dir}}' golang.org/x/vulndb); \
	  rm -rf .cache/vulndb-*; mkdir -p .cache; \
	  $(TOOL) indexdb -vulns "$$src/data/osv" -out '$(VULNDB).new'; \
	  mv '$(VULNDB).new' '$(VULNDB)'; \
	fi
	$(GO) run ./internal/cmd/vulngate -release packaging/go-version -- $(TOOL) govulncheck -format json -db 'file://$(VULNDB)' -tags $(TAGS) ./...

.PHONY: vuln-update
vuln-update: ## take the newest database of vulnerabilities
	$(GO) get -modfile=tools/go.mod golang.org/x/vulndb@latest

.PHONY: fuzz
fuzz: ## every fuzz target for FUZZTIME (10s)
	$(GO) run ./internal/cmd/fuzzall -fuzztime $(FUZZTIME) -tags $(TAGS) $(PKG)

.PHONY: lab
lab: testsum build ## the tests with a real Linux kernel
	$(TESTSUM) -- $(GO) test -json $(RACE) -timeout 20m -p 1 ./test/lab/...

.PHONY: bench
bench: bench-target ## Go benchmarks, and the target beside tgtd: make bench [PKG=./iscsi] [RUN=BenchmarkX]
	$(GO) test -run '^$$' -bench '$(RUN)' -benchmem $(PKG)

# What users get comes first. With BENCHARGS the target is measured alone, in the page cache:
# -rows REGEXP, -time 2s, -reps 3, -out bin/bench-target.md, -json FILE; -help tells the rest.
.PHONY: bench-target
bench-target: $(if $(BENCHARGS),,bench-volumes) ## bench-volumes, then the bare target beside tgtd: make bench-target [BENCHARGS='-out bin/bench-target.md']
	$(GO) build -o bin/tools/bench ./test/bench
	bin/tools/bench $(BENCHARGS)

# BENCHARGS: -rows REGEXP, -time 1s, -reps 5, -size 512, -beside DIR with programs of an earlier release; -help tells the rest.
.PHONY: bench-volumes
bench-volumes: build ## volumes of a running cluster beside tgtd and fio: make bench-volumes [BENCHARGS='-rows qd32']
	$(GO) build -o bin/tools/bench ./test/bench
	bin/tools/bench volumes $(BENCHARGS)

# BENCHARGS: -rows REGEXP, -reps 3, -files 1000000, -dir /dev/shm, -out bin/bench-gfs.md, -json FILE; -help tells the rest.
.PHONY: bench-gfs
bench-gfs: build ## mkfs-gfs and fsck-gfs beside gfs2-utils, about 5 minutes: make bench-gfs [BENCHARGS='-out bin/bench-gfs.md']
	$(GO) build -o bin/tools/bench-gfs ./test/bench/gfs
	bin/tools/bench-gfs $(BENCHARGS)

# BENCHARGS: -disks 100, -volumes 1000, -reps 15.
.PHONY: bench-lvm
bench-lvm: build ## commands of volume groups beside lvm2, as root: make bench-lvm
	$(GO) build -o bin/tools/bench-lvm ./test/bench/lvm
	bin/tools/bench-lvm $(BENCHARGS)

# BENCHARGS: -reps 3, -out bin/bench-replica.md, -json FILE.
.PHONY: bench-replica
bench-replica: build ## what a second copy costs, beside DRBD and qemu's quorum: make bench-replica [BENCHARGS='-out bin/bench-replica.md']
	$(GO) test -c -tags bench -o bin/tools/bench-replica ./test/bench/replica
	BENCH_ROOT=$(CURDIR) bin/tools/bench-replica -test.run '$(or $(filter-out .,$(RUN)),TestBench)' -test.timeout 1h $(BENCHARGS)

# BENCHARGS: -reps 5, -time 3s, -locks 10000000, -out bin/bench-dlm.md, -json FILE; -etcd-dir /dev/shm spares etcd the disk.
.PHONY: bench-dlm
bench-dlm: build ## cluster locks beside those of etcd, three members each: make bench-dlm [BENCHARGS='-out bin/bench-dlm.md']
	$(GO) build -modfile=test/bench/dlm/etcd.mod -o bin/tools/bench-etcd test/bench/dlm/etcd.go
	$(GO) test -c -tags bench -o bin/tools/bench-dlm ./test/bench/dlm
	BENCH_ROOT=$(CURDIR) bin/tools/bench-dlm -test.run TestBench -test.timeout 1h $(BENCHARGS)

# BENCHARGS: -reps 3, -many 50, -out bin/bench-services.md.
.PHONY: bench-services
bench-services: ## how long a service is away when its machine is lost, beside corosync and Pacemaker: make bench-services [BENCHARGS='-reps 5']
	$(GO) test -c -tags bench -o bin/tools/bench-services ./test/bench/services
	bin/tools/bench-services -test.run TestBench -test.v -test.timeout 1h $(BENCHARGS)

.PHONY: deb
deb: build ## the Debian package, in dist/; RELEASE=1 refuses a Go with known holes
	VERSION=$(VERSION) RELEASE=$(RELEASE) packaging/build-deb

.PHONY: clean
clean: ## remove what was built
	rm -rf bin dist .cache
