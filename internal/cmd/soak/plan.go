package main

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/testlist"
)

// part is one run of make.
type part struct {
	name string
	args []string
}

// defaults sets every variable of `make prove` that the environment could otherwise change. The
// timeout fails a part that has grown too long. Divide such a part in longTests or byTest.
var defaults = []string{"N=20", "RUN=.", "RACE=-race", "TIMEOUT=55m"}

// byTest lists the directories in which each test is a part. Elsewhere each package is a part.
var byTest = []string{
	"csi/test", "gfs/fsck", "hostdisk", "test/e2e", "test/failover", "test/faults", "test/gray", "test/lab",
	"test/lifecycle", "test/recovery", "test/web",
}

// longTests gives the make variables for each part of a test that does not simply run once with the
// defaults.
var longTests = map[string][]string{
	"csi/test/TestMoveFromLostNode":      {"N=30"},
	"gfs/fsck/TestEveryField":            exhaustive,
	"gfs/fsck/TestLargeRepair":           exhaustive,
	"gfs/fsck/TestPowerCut":              exhaustive,
	"hostdisk/TestKilledMkfs":            exhaustive,
	"test/failover/TestFailover":         {"N=200"},
	"test/failover/TestMatrix":           slices.Repeat([]string{"N=4"}, 5),
	"test/gray/TestMatrix":               {"RACE="},
	"test/lab/TestHostsKeepTheirDisks":   {"N=100 RACE="},
	"test/lab/TestServiceAdministration": slices.Repeat([]string{"N=7"}, 3), // seven rounds include every chore
	"test/lab/TestSharesAccess":          slices.Repeat([]string{"N=5"}, 4),
	"test/lifecycle/TestYear":            slices.Repeat([]string{"N=3000 RACE="}, 3),
	"test/recovery/TestAllCombinations":  recoveryShards(8),
}

// exhaustive runs the long form of a test without the race detector, which would make it too slow, and the
// usual sample with it.
var exhaustive = []string{"RACE=", "N="}

// simulations gives the number of seeds for the packages that simulate. Those seeds run without the
// race detector, in addition to the package's ordinary part.
var simulations = map[string]int{
	"block/snap": 5000, "dlm/core": 5000, "test/sim": 2000, "test/sim/lockspace": 2000,
	"test/sim/replica": 5000, "test/sim/service": 2000,
}

// notTests lists the functions that testproc.OnlyIf skips. A part of their own would run no test.
var notTests = []string{"TestOneMutation", "TestScreenshots", "TestSurvey", "TestTrace"}

// mysqlPart is the only part whose tool may be missing.
const mysqlPart = "test/faults/TestMySQL"

func recoveryShards(n int) (variables []string) {
	for i := range n {
		variables = append(variables, fmt.Sprintf("RECOVERY_SHARDS=%d RECOVERY_SHARD=%d", n, i))
	}
	return variables
}

// findTests returns the names of the tests of both modules, by their directory relative to root.
func findTests(root string) (map[string][]string, error) {
	tests := map[string][]string{}
	for _, module := range []string{".", "csi"} {
		packages, err := testlist.Find(filepath.Join(root, module), "invariants,race", "./...")
		if err != nil {
			return nil, err
		}
		for _, p := range packages {
			dir, err := filepath.Rel(root, p.Dir)
			if err != nil {
				return nil, err
			}
			tests[dir] = slices.DeleteFunc(p.Funcs, func(name string) bool { return slices.Contains(notTests, name) })
		}
	}
	return tests, nil
}

// plan divides the tests into parts: first all tests, then the long simulations, then fuzzing.
func plan(tests map[string][]string) []part {
	var proofs, seeds, fuzzing []part
	for _, dir := range slices.Sorted(maps.Keys(tests)) {
		if slices.ContainsFunc(byTest, func(parent string) bool { return strings.HasPrefix(dir+"/", parent+"/") }) {
			proofs = append(proofs, proveEach(dir, dir, tests[dir])...)
		} else {
			proofs = append(proofs, prove(dir, dir))
		}
		if n := simulations[dir]; n > 0 {
			variables := []string{"N=", "RACE=", fmt.Sprint("SIM_SEEDS=", n)}
			seeds = append(seeds, proveEach("seeds/"+dir, dir, tests[dir], variables...)...)
		}
		if slices.ContainsFunc(tests[dir], func(name string) bool { return strings.HasPrefix(name, "Fuzz") }) {
			fuzzing = append(fuzzing, part{"fuzz/" + dir, []string{"fuzz", "FUZZTIME=1m", "PKG=./" + dir}})
		}
	}
	return slices.Concat(proofs, seeds, fuzzing)
}

// prove returns the part that tests the package in dir. The variables replace the defaults.
func prove(name, dir string, variables ...string) part {
	kept := slices.DeleteFunc(slices.Clone(defaults), func(d string) bool {
		key, _, _ := strings.Cut(d, "=")
		return slices.ContainsFunc(variables, func(v string) bool { return strings.HasPrefix(v, key+"=") })
	})
	return part{name, slices.Concat([]string{"prove", "PKG=./" + dir}, variables, kept)}
}

// proveEach returns one part for each test, or the parts that longTests lists for it.
func proveEach(prefix, dir string, tests []string, variables ...string) (parts []part) {
	for _, test := range tests {
		name := prefix + "/" + test
		own := append([]string{"RUN=^" + test + "$$"}, variables...) // make reads $$ as one dollar sign
		rows := longTests[name]
		if rows == nil {
			parts = append(parts, prove(name, dir, own...))
		}
		for i, row := range rows {
			parts = append(parts, prove(fmt.Sprint(name, "/", i+1), dir, slices.Concat(own, strings.Fields(row))...))
		}
	}
	return parts
}
