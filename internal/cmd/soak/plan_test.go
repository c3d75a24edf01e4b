package main

import (
	"io"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testproc"
)

func TestThePlanFitsTheProject(t *testing.T) {
	root, err := testproc.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	tests, err := findTests(root)
	if err != nil {
		t.Fatal(err)
	}
	commands := map[string]string{}
	for _, p := range plan(tests) {
		if commands[p.name] != "" {
			t.Errorf("two parts have the name %s", p.name)
		}
		commands[p.name] = strings.Join(p.args, " ")
	}
	for dir, names := range tests {
		for _, name := range names {
			if commands[dir]+commands[dir+"/"+name]+commands[dir+"/"+name+"/1"] == "" {
				t.Errorf("no part runs %s of %s", name, dir)
			}
		}
	}
	if all := plan(tests); len(withoutMySQL(slices.Clone(all), io.Discard)) != len(all)-1 {
		t.Errorf("mysqlPart names %s, which is not a part", mysqlPart)
	}
	for name := range longTests {
		if commands[name+"/1"] == "" {
			t.Errorf("longTests names %s, which is not a part", name)
		}
	}
	for _, dir := range slices.AppendSeq(slices.Clone(byTest), maps.Keys(simulations)) {
		if tests[dir] == nil {
			t.Errorf("the plan names %s, which has no tests", dir)
		}
	}
	for name, want := range map[string]string{
		"scsi":                         "prove PKG=./scsi N=20 RUN=. RACE=-race TIMEOUT=55m",
		"test/failover/TestFailover/1": "prove PKG=./test/failover RUN=^TestFailover$$ N=200 RACE=-race TIMEOUT=55m",
		"seeds/block/snap/TestModel":   "prove PKG=./block/snap RUN=^TestModel$$ N= RACE= SIM_SEEDS=5000 TIMEOUT=55m",
		"fuzz/scsi":                    "fuzz FUZZTIME=1m PKG=./scsi",
	} {
		if commands[name] != want {
			t.Errorf("part %s runs make %q, want %q", name, commands[name], want)
		}
	}
}
