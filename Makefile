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
# Only the command line sets NAME, because some systems export a variable of that name.
NAME     :=
RACE     := -race
TIMEOUT  := 24h

# With -trimpath, the build cache does not depend on the directory, so clones share it. Go's own
# version stamp is off because VERSION names the commit, and because git refuses to read a clone
# of another user. No binary keeps debug information, so the compiler saves the tenth of its time that
# it would spend on that. The variable also reaches the builds that tests start.
BUILDFLAGS := -trimpath -buildvcs=false -gcflags=all=-dwarf=false
export GOFLAGS := $(filter-out $(BUILDFLAGS),$(shell $(GO) env GOFLAGS)) $(BUILDFLAGS)

TOOL    := $(GO) tool -modfile=tools/go.mod
TESTSUM := bin/tools/testsum
# The tests have the assertions and switches of internal/assert, which the product lacks. Each other set of tags
# would compile most of the tree again, so the linter and the daemons of test clusters have these tags too.
TAGS    := mutations,invariants
# The linter includes vet. newsession gives each test binary a fair share of the CPU. The programs that
# tests build have no cgo, like the packaged ones, so they share the compiled packages of `make build`.
GOTEST  := $(GO) test -json -vet=off -tags $(TAGS) -count=1 -exec 'env CGO_ENABLED=0 "$(CURDIR)/bin/tools/newsession"'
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
# runner's line "N passed, N failed".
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
static lint api vuln ui-check deb rpm test: export CGO_ENABLED := 0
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

# JOBS is the number of packages that `make test` runs at a time. Many unit tests wait for timers, so it
# exceeds the number of processors.
JOBS ?= $$(($$(nproc) + 2))

# The property tests try the same cases on every run of these targets. `make soak` tries others.
test test-integration test-system: export RAPID_SEED ?= 1

# BLOCKHOUSE_TIER selects the tests (internal/testkit/testproc/tier.go). A tier includes those below it.
.PHONY: test
test: testsum ## the unit tier; needs only Go
	BLOCKHOUSE_TIER=unit $(TESTSUM) -- $(GOTEST) -p $(JOBS) ./... --and $(CSITEST) -p 1 ./...

# A busy Go process wakes its monitor thread every 20 microseconds. A timer slack of 1 ms, which child
# processes and guests inherit, saves about a fifth of the CPU time of a test cluster.
SLACK := echo 1000000 >/proc/self/timerslack_ns;

.PHONY: test-integration test-system
test-integration: ## the suites of test/suites.toml up to the integration tier; needs Go, gcc and git
test-system: ## all suites of test/suites.toml; needs root and `make deps`: make test-system [SUITES=regexp]
test-integration test-system: test-%: testsum
	@[ $* != system ] || [ $$(id -u) = 0 ] || { echo 'make $@: the system tier needs root; run: sudo make $@' >&2; exit 2; }
	@$(SLACK) $(TESTSUM) -events bin/test-events.json -tier $* -suites '$(value SUITES)' -- $(GOTEST)

# SOAK_RESULTS is outside the clone, so that the results survive a new checkout.
SOAK_RESULTS ?= /var/lib/blockhouse-soak

# The user's GOFLAGS are left out, because a flag such as -skip would narrow a part.
soak = GOFLAGS='$(BUILDFLAGS)' bin/tools/soak $(1) $(SEED:%=-seed %) -parts '$(value PARTS)' -results '$(SOAK_RESULTS)' -- $(GOTEST)

.PHONY: soak soak-list
soak: ## the qualification of a release, without the parts that have passed; as root: make soak [PARTS=regexp] [SEED=n]
soak-list: ## list the parts of make soak with their times and results: make soak-list [PARTS=regexp]
soak soak-list: testsum
	@[ '$(origin PKG) $(origin RUN) $(origin N) $(origin SUITES)' = 'file file file undefined' ] || \
	  { echo 'make $@: PKG, RUN, N and SUITES do not apply; run: make $@ PARTS=regexp' >&2; exit 2; }
	@[ $@ != soak ] || [ $$(id -u) = 0 ] || { echo 'make soak: the soak tier needs root; run: sudo make soak' >&2; exit 2; }
	@CGO_ENABLED=0 $(GO) build -o bin/tools/ ./internal/cmd/soak
	@$(call soak,-list)
	@[ $@ != soak ] || tools/deps --soak
	@[ $@ != soak ] || { $(SLACK) $(call soak); }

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
	@CGO_ENABLED=0 $(GO) build -o bin/tools/ ./internal/cmd/testsum ./internal/cmd/newsession

# `make lint` vets all files that the tags in .golangci.yml select. This target vets the packages that
# have other files, with the opposite tags.
.PHONY: vet
vet: ## vet the files that the linter's build tags leave out
	$(GO) vet -tags purego,race $$($(GO) list -tags $(TAGS),bench,s3 \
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
	$(SLACK) BLOCKHOUSE_TIER=soak BLOCKHOUSE_PROVE=$(HOST_EVENTS) $(TESTSUM) -v -- $(GOTEST) -timeout 8h -run '^TestHostsKeepTheirDisks' ./test/lab

.PHONY: lost-site
lost-site: testsum ## run the manual's recovery of a lost site, with real kernels; as root
	$(SLACK) BLOCKHOUSE_TIER=soak $(TESTSUM) -v -- $(GOTEST) -timeout 1h -run 'TestLostSitePage$$' ./test/lab

MINUTES ?= 10

.PHONY: torture
torture: testsum ## inject random pairs of faults under a verifying writer: make torture [MINUTES=10] [BLOCKHOUSE_SEED=n]
	BLOCKHOUSE_TIER=soak BLOCKHOUSE_SEED=$${BLOCKHOUSE_SEED:-$$(date +%s)} BLOCKHOUSE_DURATION=$(MINUTES)m \
	  $(TESTSUM) -v -- $(GOTEST) -race -timeout 24h -run 'TestTorture$$' ./test/failover

.PHONY: gray
gray: testsum ## run the matrix of single faults, and report the pauses; as root: make gray [GRAY_CELLS=regexp] [GRAY_CLUSTERS=3]
	$(SLACK) BLOCKHOUSE_TIER=soak $(TESTSUM) -v -- $(GOTEST) -timeout 4h -run 'TestMatrix$$' ./test/gray

.PHONY: test-s3
test-s3: export PATH := $(PATH):/usr/local/lib/blockhouse-lab/seaweedfs/bin
test-s3: testsum ## back up and restore through an S3 server that fails in many ways; needs SeaweedFS
	@command -v weed >/dev/null || { echo 'make test-s3: weed not found; run: sudo tools/deps --soak' >&2; exit 2; }
	BLOCKHOUSE_TIER=soak $(TESTSUM) -v -- $(GOTEST) -tags $(TAGS),s3 -timeout 30m -run 'S3$$' ./test/e2e/snapshots

.PHONY: recovery
recovery: testsum ## run every pair and 100 triples of restore, force-quorum and other changes: make recovery [RECOVERY_SEED=n]
	BLOCKHOUSE_TIER=soak $(TESTSUM) -v -- $(GOTEST) -timeout 6h -run TestAllCombinations ./test/recovery

EVENTS ?= 3000

.PHONY: year
year: testsum ## compare a cluster with a model during random operations and faults: make year [EVENTS=3000] [YEAR_SEED=n]
	BLOCKHOUSE_TIER=soak BLOCKHOUSE_PROVE=$(EVENTS) $(TESTSUM) -v -- $(GOTEST) -timeout 24h -run 'TestYear$$' ./test/lifecycle

SEEDS ?= 200

# SIM_x lists the packages of `make sim NAME=x`.
SIM_cluster   := ./test/sim ./test/sim/service ./test/sim/placement
SIM_lockspace := ./test/sim/lockspace
SIM_replica   := ./test/sim/replica ./block/snap
SIM_dlm       := ./dlm/core

# choices lists the values of NAME for which a variable with the given prefix exists in a makefile.
# chosen is the variable that NAME selects, with a default, and stops make if there is none.
choices = $(sort $(foreach v,$(filter $(1)_%,$(.VARIABLES)),$(if $(filter file,$(origin $(v))),$(v:$(1)_%=%))))
chosen  = $(if $(filter $(call choices,$(1)),$(or $(NAME),$(2))),$($(1)_$(or $(NAME),$(2))),\
  $(error invalid NAME "$(NAME)": must be one of: $(call choices,$(1))))

.PHONY: sim
sim: testsum ## run a simulation: make sim [NAME=cluster|dlm|lockspace|replica] [SEEDS=200]
	BLOCKHOUSE_TIER=soak SIM_SEEDS=$(SEEDS) $(TESTSUM) -- $(GOTEST) -timeout 4h $(call chosen,SIM,cluster)

include test/bench/bench.mk

# `make sim-x` and `make bench-x` are other names for `make sim NAME=x` and `make bench NAME=x`.
ALIASES := $(addprefix sim-,$(call choices,SIM)) $(addprefix bench-,$(call choices,BENCH))

.PHONY: $(ALIASES)
$(ALIASES):
	@$(MAKE) --no-print-directory $(subst -, NAME=,$@)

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
